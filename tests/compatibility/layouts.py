"""The columns and fields of the admin, which a project's subclasses may have copied."""

import json

from django.contrib import admin
from django.contrib.auth.models import User
from django.test import RequestFactory


def admin_layouts():
    """Return JSON with one line for each model."""
    request = RequestFactory().get("/")
    request.user = User(is_superuser=True)
    layouts = {
        model.__name__: {
            "list_display": each.list_display,
            "readonly_fields": each.readonly_fields,
            "fieldsets": [
                {"fields": options["fields"], "classes": options.get("classes", ())}
                for _title, options in each.get_fieldsets(request)
            ],
        }
        for model, each in admin.site._registry.items()
        if model._meta.app_label == "distcron" and model.__name__ != "Dashboard"
    }
    lines = [f' "{name}": {json.dumps(layouts[name])}' for name in sorted(layouts)]
    return "{\n" + ",\n".join(lines) + "\n}\n"
