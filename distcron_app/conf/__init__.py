"""The ``DISTCRON`` setting: defaults, validation and typed access."""

from distcron_app.conf.channels import EVENTS, NOBODY, Channel, is_email_address
from distcron_app.conf.config import current_environment, get_config, is_set, setting_errors
from distcron_app.conf.defaults import Config
from distcron_app.conf.environments import Environment
from distcron_app.conf.parser import consistency_errors
from distcron_app.conf.validators import STANDARD, clean_queues

__all__ = [
    "EVENTS",
    "NOBODY",
    "STANDARD",
    "Channel",
    "Config",
    "Environment",
    "clean_queues",
    "consistency_errors",
    "current_environment",
    "get_config",
    "is_email_address",
    "is_set",
    "setting_errors",
]
