"""Integrate the views with the host project's authentication and request transactions."""

import functools
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote, urlsplit

from django.conf import global_settings, settings
from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import PermissionDenied
from django.db import connections, transaction  # noqa: TID251 - for every alias
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect, QueryDict
from django.shortcuts import resolve_url
from django.urls import NoReverseMatch, get_script_prefix, is_valid_path, reverse, reverse_lazy
from django.utils.translation import get_language
from django.utils.translation import gettext as _
lazy from django.contrib.admin import AdminSite

from distcron_app.conf.routes import admin_sites, admin_url, in_site
from distcron_app.database.tenants import refuse_tenant_user
from distcron_app.text.language import in_site_language


def non_atomic[V: Callable[..., HttpResponseBase]](view: V) -> V:
    """Exempt a view from ``ATOMIC_REQUESTS`` on every database.

    Django connects to the database before it calls an atomic view. During an outage, the request
    would fail before the view could report the problem. The functions in ``operations`` open their
    own transactions for writes.
    """
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


def sessionless[V: Callable[..., HttpResponseBase]](view: V) -> V:
    """Exempt a view from ``LoginRequiredMiddleware`` and ``ATOMIC_REQUESTS``.

    Use it for a view that is public, or that checks a token or signature instead of a session.
    """
    return login_not_required(non_atomic(view))


def text_response(text: str, status: int) -> HttpResponse:
    """Return the error response of a ``sessionless`` view: one line of plain text."""
    return HttpResponse(f"{text}\n", content_type="text/plain; charset=utf-8", status=status)


def login_url() -> str:
    """Return the URL of the login page, which is normally ``LOGIN_URL``.

    If that setting has Django's default value and no URL pattern serves it, fall back to the
    admin's login page, or else to the URL named "login".
    """
    url = str(settings.LOGIN_URL)
    if url != global_settings.LOGIN_URL:
        return url
    # Also look for the page under the language prefix. With i18n_patterns(), only that path
    # resolves, and LocaleMiddleware redirects to it.
    if _has_own_page(url) or _has_own_page(f"/{get_language()}{url}"):
        return url
    try:
        return admin_url("login") or reverse("login")
    except NoReverseMatch:
        return url


def in_admin(view: Callable[..., Any], site: AdminSite) -> Callable[..., Any]:
    """Wrap ``view`` for the URLs of an admin site, so that it uses that site's login rules."""

    @functools.wraps(view)
    def wrapper(request: Any, *args: Any, **kwargs: Any) -> Any:
        request.distcron_admin_site = site
        with in_site(site.name):
            return view(request, *args, **kwargs)

    # LoginRequiredMiddleware reads this attribute, and redirects to the admin site's login page.
    vars(wrapper)["login_url"] = reverse_lazy("admin:login", current_app=site.name)
    return wrapper


def required_login(request: HttpRequest) -> str | None:
    """Return the URL at which the user must first sign in, or None if they may proceed.

    A page mounted in an admin site follows that site's rule, which may require a second factor.
    Raise PermissionDenied if signing in would not help: in a django-tenants tenant that has its own
    users but shares the scheduler, or if the project does not authenticate requests.
    """
    refuse_tenant_user()
    if not hasattr(request, "user"):
        raise PermissionDenied(_("The dashboard needs middleware that sets request.user."))
    admin_site = getattr(request, "distcron_admin_site", None)
    if admin_site is None:
        return None if request.user.is_authenticated else login_url()
    if request.user.is_authenticated and admin_site.has_permission(request):
        return None
    return reverse("admin:login", current_app=admin_site.name)


def redirect_to_login(request: HttpRequest, login: str) -> HttpResponseRedirect:
    """Redirect to ``login``, with the current URL as ``next``.

    Django's ``redirect_to_login()`` is not used, because its module cannot be imported without the
    auth app.
    """
    url = urlsplit(resolve_url(login))
    query = QueryDict(url.query, mutable=True)
    query["next"] = request.get_full_path()
    return HttpResponseRedirect(url._replace(query=query.urlencode(safe="/")).geturl())


def usable_admin_sites(request: HttpRequest) -> list[str]:
    """Return the names of the admin sites that would admit the user, the preferred one first."""
    return [name for name in admin_sites() if _admits(name, request)]


def _admits(name: str, request: HttpRequest) -> bool:
    index = admin_url("index", sites=[name])
    with in_site_language():
        match = is_valid_path("/" + unquote(index).removeprefix(get_script_prefix()))
    site = getattr(match.func, "admin_site", None) if match else None
    return bool(site.has_permission(request) if site else getattr(request.user, "is_staff", False))


def _has_own_page(path: str) -> bool:
    """Return whether the login path has a URL pattern of its own.

    A catch-all pattern does not count. It is recognized by also matching the path with another word
    in place of "login".
    """
    match, other = is_valid_path(path), is_valid_path(path.replace("/login/", "/other/"))
    return match is not False and (other is False or other.route != match.route)
