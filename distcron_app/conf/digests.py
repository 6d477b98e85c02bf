"""Digests of the settings that decide how a node locks and whom it alerts."""

import zlib

from django.conf import settings

from distcron_app.conf.defaults import Config
from distcron_app.conf.email_backend import email_backend
from distcron_app.conf.environments import environment_name


def settings_digests(config: Config) -> dict[str, int]:
    """Return a checksum for each setting that all processes of an environment should share.

    URLs may be secrets, and a checksum would help to guess one, so only their presence counts.
    During an upgrade, two releases compare the checksums, so a value in a new form needs a new key.
    """
    email_setting, email_path = email_backend()
    values = {
        "DJANGO_SETTINGS_MODULE": settings.SETTINGS_MODULE,
        "ENVIRONMENT": environment_name(config.environment),
        "NAMESPACE": config.namespace,
        "LOCK_BACKEND": config.effective_lock_backend,
        "LOCK_LEVELS": sorted(config.lock_levels),
        "QUORUM_ALIASES": sorted(config.quorum_aliases),
        "NOTIFY": sorted(config.notify),
        "NOTIFY_ON": sorted(config.notify_on),
        "NOTIFY_CHANNELS": sorted(
            (channel.name, sorted(channel.addresses)) for channel in config.notify_channels
        ),
        "PING_URL": bool(config.ping_url),
        "PING_SCHEDULES": sorted(key for key, _url in config.ping_schedules),
        email_setting: email_path,
    }
    return {name: zlib.crc32(ascii(value).encode()) for name, value in values.items()}
