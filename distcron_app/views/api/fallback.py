"""The JSON 404 for unknown paths under ``api/``."""

from typing import Any

from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext as _

from distcron_app.views.api.endpoint import PublicEndpoint
from distcron_app.views.api.responses import ApiError


class UnknownEndpoint(PublicEndpoint):
    def handle(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        message = _("Unknown endpoint. Paths have no trailing slash; see api/openapi.json.")
        raise ApiError("unknown_endpoint", message)
