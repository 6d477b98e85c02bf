"""The health check for the Celery app and broker that this process sends tasks to."""

from collections.abc import Iterator

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.jobs.sending import celery_app
from distcron_app.queries.findings import PROBLEM, WARNING, Finding


def check_celery(config: Config) -> list[Finding]:
    """Check the Celery app and its broker URL, without connecting to the broker.

    Return no findings if distcron does not use Celery.
    """
    if not (config.celery_app or config.celery_tasks or config.celery_queues):
        return []
    try:
        return list(_check_app(config))
    except Exception as error:  # noqa: BLE001 - an app's configuration is the project's code
        return [_no_app(PROBLEM, f"{type(error).__name__}: {error}")]


def _check_app(config: Config) -> Iterator[Finding]:
    app = celery_app.selected_app()
    if app is None or celery_app.is_fallback(app):
        yield _no_app(WARNING, _("no Celery app was found"))
        return
    name, broker = celery_app.app_name(app), celery_app.broker_address(app)
    yield Finding.ok("celery.app", _("app %s") % name)
    if broker:
        yield Finding.ok("celery.broker", _("broker %s") % broker)
    else:
        yield Finding.warning(
            "celery.broker",
            _("the app %s has no broker URL") % name,
            consequence=_("Tasks go to Celery's default broker, RabbitMQ on localhost."),
            fix=_("Set the app's broker_url, or name another app in DISTCRON['CELERY_APP']."),
        )
    if not config.celery_app and len(apps := celery_app.loaded_apps()) > 1:
        names = ", ".join(sorted(map(celery_app.app_name, apps)))
        yield Finding.warning(
            "celery.several",
            _("there are several apps (%(all)s); using %(app)s") % {"all": names, "app": name},
            consequence=_("Tasks may go to a broker that your workers do not read."),
            fix=_("Set DISTCRON['CELERY_APP'] to the value that you pass to celery -A."),
        )


def _no_app(level: str, text: str) -> Finding:
    return Finding(
        code="celery.app",
        level=level,
        text=text,
        consequence=_("Tasks may not reach your workers."),
        fix=_("Set DISTCRON['CELERY_APP'] to the value that you pass to celery -A."),
    )
