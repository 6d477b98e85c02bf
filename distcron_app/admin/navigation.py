"""Navigation between the admin and the dashboard."""

from typing import Any, ClassVar
from urllib.parse import urlencode, urlsplit

from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import NoReverseMatch, Resolver404, get_script_prefix, resolve, reverse
from django.utils.encoding import iri_to_uri
from django.utils.http import url_has_allowed_host_and_scheme

from distcron_app.admin import display
from distcron_app.admin.permissions import AnyAdmin
from distcron_app.conf.routes import in_site, page_url

# A longer ?next= is ignored. Django refuses to redirect to a very long URL, and that error would
# roll back the save.
_MAX_URL_LENGTH = 2048


class DashboardLinksMixin(AnyAdmin):
    """Links admin pages to the dashboard, and returns to ``?next=`` after saving."""

    # The dashboard routes that show the list and a single object, if there are any.
    dashboard_list: ClassVar[str] = ""
    dashboard_detail: ClassVar[str] = ""

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        context = {"distcron_dashboard_url": self.dashboard_link(request), **(extra_context or {})}
        return super().changelist_view(request, context)

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **options: Any
    ) -> HttpResponse:
        context["distcron_dashboard_url"] = self.dashboard_link(request, context.get("original"))
        return super().render_change_form(request, context, *args, **options)

    def response_post_save_add(self, request: HttpRequest, obj: Any) -> HttpResponseRedirect:
        url = self.return_url(request, added=obj)
        return HttpResponseRedirect(url) if url else super().response_post_save_add(request, obj)

    def response_post_save_change(self, request: HttpRequest, obj: Any) -> HttpResponseRedirect:
        url = self.return_url(request)
        return HttpResponseRedirect(url) if url else super().response_post_save_change(request, obj)

    def dashboard_link(self, request: HttpRequest, obj: Any = None) -> str:
        """Return the dashboard URL of the object or list, or "" if the user cannot open it."""
        if not self.dashboard_list or not self._may_view_in_dashboard(request):
            return ""
        try:
            with in_site(self.admin_site.name):
                if obj is not None and self.dashboard_detail:
                    return page_url(self.dashboard_detail, obj.pk)
                return page_url(self.dashboard_list)
        except NoReverseMatch:  # a custom admin site without the dashboard
            return ""

    def return_url(self, request: HttpRequest, added: Any = None) -> str:
        """Return the URL to go back to, from ``?next=`` or a posted ``_next``.

        Return "" unless the URL is on this host. If it is a dashboard URL and ``added`` is a newly
        created object, return that object's dashboard page instead.
        """
        url = iri_to_uri(request.GET.get("next") or request.POST.get("_next", ""))
        is_local = url_has_allowed_host_and_scheme(url, {request.get_host()}, request.is_secure())
        if not is_local or not urlsplit(url).path.startswith("/") or len(url) > _MAX_URL_LENGTH:
            return ""
        has_page = added and self.dashboard_detail and self._may_view_in_dashboard(request)
        if has_page and (namespace := _dashboard_namespace(url)):
            return reverse(f"{namespace}:{self.dashboard_detail}", args=[added.pk])
        return url

    def url_of_new(self, request: HttpRequest, obj: Any) -> str:
        """Return the admin URL of a newly created object, or "" if the user cannot view it."""
        row = self.get_queryset(request).filter(pk=obj.pk).first()
        if row is None or not self.has_view_or_change_permission(request, row):
            return ""
        url = display.admin_url(row, "change", site=self.admin_site.name)
        back = self.return_url(request, added=row)
        return f"{url}?{urlencode({'next': back}, safe='/')}" if url and back else url

    def _may_view_in_dashboard(self, request: HttpRequest) -> bool:
        # Require the view permission itself. The admin also lets a user with the change permission
        # view an object, but the dashboard does not.
        return request.user.has_perm(f"distcron.view_{self.opts.model_name}")


def _dashboard_namespace(url: str) -> str:
    """Return the namespace of a dashboard URL, or "" for any other URL.

    The namespace can vary, because the dashboard may be mounted twice.
    """
    try:
        match = resolve("/" + urlsplit(url).path.removeprefix(get_script_prefix()))
    except Resolver404:
        return ""
    return match.namespace if "distcron" in match.app_names else ""
