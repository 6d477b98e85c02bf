"""A proxy model that represents the dashboard in the admin."""

from django.utils.translation import gettext_lazy as _

from distcron_app.models.maintenance import Maintenance


class Dashboard(Maintenance):
    """Provides the ``view_dashboard`` permission and a link in the admin index."""

    class Meta:
        proxy = True
        default_permissions = ("view",)
        verbose_name = _("dashboard")
        verbose_name_plural = _("dashboard")
