"""The admin for creating and revoking API tokens. A token is displayed only once."""

from datetime import timedelta
from typing import Any

from django.contrib import admin, messages
from django.contrib.auth import get_user_model
from django.db import router
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.urls import NoReverseMatch
from django.utils.functional import classproperty
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.text import smart_split
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext

from distcron_app.admin import base, display
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.base import ProtectionMixin
from distcron_app.admin.editing import EditingMixin, save_key
from distcron_app.clock import utc_now
from distcron_app.conf.routes import page_url
from distcron_app.models import ApiToken, AuditEntry
from distcron_app.models.users import other_user_alias, with_users
lazy from distcron_app.forms.tokens import TokenForm
lazy from distcron_app.operations import tokens as token_operations


class TokenAdmin(EditingMixin, ProtectionMixin, AuditHistoryMixin, base.ModelAdmin):
    """Users manage their own tokens. Only superusers can manage other users' tokens.

    Without that restriction, the permission to add tokens would allow privilege escalation.
    """

    form = classproperty(lambda cls: TokenForm)
    list_display = ("name", "user", "hint_shown", "created_shown", "used_shown", "expires_shown")
    search_fields = ("name",)
    when_empty = gettext_lazy("No API tokens yet. Add one to use the HTTP API.")
    list_select_related = ("user",)
    # Use a raw id input, because a select would load every user.
    raw_id_fields = ("user",)

    def get_queryset(self, request: HttpRequest) -> QuerySet[ApiToken]:
        tokens = super().get_queryset(request)
        if other_user_alias():
            tokens = with_users(tokens)
        return tokens if _is_superuser(request) else tokens.filter(user=request.user.pk)

    def get_list_select_related(self, request: HttpRequest) -> Any:
        return () if other_user_alias() else super().get_list_select_related(request)

    def get_sortable_by(self, request: HttpRequest) -> Any:
        # If users are in another database, the list cannot be sorted by user: the user model's
        # ordering would need a join.
        names = super().get_sortable_by(request)
        return [name for name in names if name != "user"] if other_user_alias() else names

    def get_search_fields(self, request: HttpRequest) -> Any:
        name = None if other_user_alias() else _username_field()
        return (*self.search_fields, *([f"user__{name}"] if name else []))

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[ApiToken], search_term: str
    ) -> tuple[QuerySet[ApiToken], bool]:
        """Also match the names of users in another database."""
        alias, name = other_user_alias(), _username_field()
        if not (alias and name and search_term):
            return super().get_search_results(request, queryset, search_term)
        ids = set(queryset.values_list("user", flat=True))
        owners = get_user_model()._base_manager.using(alias).filter(pk__in=ids)
        found = queryset
        for word in smart_split(search_term):
            matching = owners.filter(**{f"{name}__icontains": word.strip("\"'")})
            by_owner = queryset.filter(user__in=list(matching.values_list("pk", flat=True)))
            found &= by_owner | super().get_search_results(request, queryset, word)[0]
        return found, False

    def formfield_for_foreignkey(self, db_field: Any, request: HttpRequest, **options: Any) -> Any:
        # Read the user from the primary database. A router may refuse to relate a new token to a
        # user who was read from a replica.
        options.setdefault("using", router.db_for_write(db_field.related_model))
        return super().formfield_for_foreignkey(db_field, request, **options)

    def get_fields(self, request: HttpRequest, obj: ApiToken | None = None) -> Any:
        if obj is not None:
            return self.list_display
        return ("name", "user", "days") if _is_superuser(request) else ("name", "days")

    def get_readonly_fields(self, request: HttpRequest, obj: ApiToken | None = None) -> Any:
        return () if obj is None else self.list_display

    def get_changeform_initial_data(self, request: HttpRequest) -> dict[str, Any]:
        return {"user": request.user.pk} | super().get_changeform_initial_data(request)

    def has_change_permission(self, request: HttpRequest, obj: ApiToken | None = None) -> bool:
        return False

    # --- writing ---

    def add_view(
        self, request: HttpRequest, form_url: str = "", extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Offer only the Save button, because the next page must display the token."""
        buttons = dict.fromkeys(("show_save_and_add_another", "show_save_and_continue"), False)
        return super().add_view(request, form_url, {**buttons, **(extra_context or {})})

    def save_model(self, request: HttpRequest, obj: ApiToken, form: Any, change: bool) -> None:
        """Create the token. Its secret goes into the response and is never stored."""
        days = form.cleaned_data["days"]
        owner: Any = form.cleaned_data.get("user") or request.user
        token, secret = token_operations.create_token(
            owner,
            obj.name,
            expires_at=utc_now() + timedelta(days=days) if days else None,
            idempotency_key=save_key(request),
            **base.authorship(request),
        )
        obj.pk, obj.user_id, obj.hint, obj._state.adding = token.pk, owner.pk, token.hint, False
        obj.expires_at = token.expires_at
        request.distcron_token = secret  # type: ignore[attr-defined]

    def response_add(
        self, request: HttpRequest, obj: ApiToken, post_url_continue: str | None = None
    ) -> HttpResponse:
        """Show the new token in this response, instead of redirecting with a message.

        The messages framework could store the token in a cookie.
        """
        secret: str = request.distcron_token  # type: ignore[attr-defined]
        context = base.page_context(self, request, _("New API token: %s") % obj.name)
        context |= {"token": obj, "text": secret, "example": _example(request, secret)}
        return TemplateResponse(request, "admin/distcron/apitoken/created.html", context)

    def response_repeated(self, request: HttpRequest, entry: AuditEntry) -> HttpResponse:
        text = _("A token is shown only once. If you did not copy it, delete it and add another.")
        response = super().response_repeated(request, entry)
        self.message_user(request, text, messages.WARNING)
        return response

    def delete_model(self, request: HttpRequest, obj: ApiToken) -> None:
        token_operations.revoke_token(obj, **base.authorship(request))

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[ApiToken]) -> None:
        for token in queryset:
            self.delete_model(request, token)

    def log_deletions(self, request: HttpRequest, queryset: Any) -> Any:
        """Write nothing: the operation has written the audit entry and its LogEntry."""

    # --- columns ---

    @admin.display(description=gettext_lazy("token"))
    def hint_shown(self, token: ApiToken) -> str:
        return f"{token.hint}…"

    @admin.display(description=gettext_lazy("created"), ordering="created_at")
    def created_shown(self, token: ApiToken) -> SafeString | str:
        return display.instant(token.created_at)

    @admin.display(description=gettext_lazy("last used"), ordering="last_used_at")
    def used_shown(self, token: ApiToken) -> SafeString | str:
        return display.instant(token.last_used_at) if token.last_used_at else _("never")

    @admin.display(description=gettext_lazy("expires"), ordering="expires_at")
    def expires_shown(self, token: ApiToken) -> SafeString | str:
        if token.expires_at is None:
            return pgettext("token", "never")
        html = display.instant(token.expires_at)
        if not token.is_over(utc_now()):
            return html
        return format_html(
            '<span class="distcron-state distcron-bad">{}</span> {}', _("expired"), html
        )


def _example(request: HttpRequest, secret: str) -> str:
    """Return a curl command that uses the token, or "" if the API is not mounted."""
    try:
        path = page_url("api_schedules")
    except NoReverseMatch:
        return ""
    return f'curl -H "Authorization: Bearer {secret}" {request.build_absolute_uri(path)}'


def _username_field() -> str | None:
    """Return the name of the user model's username field, or None if it is a relation.

    A relation cannot be searched as text.
    """
    user_model: Any = get_user_model()
    field = user_model._meta.get_field(user_model.USERNAME_FIELD)
    return None if field.is_relation else field.name


def _is_superuser(request: HttpRequest) -> bool:
    """Return whether the user is a superuser.

    The attribute may be missing: it comes from PermissionsMixin, which the admin does not require.
    """
    return bool(getattr(request.user, "is_superuser", False))
