"""The HTML of a run page, and the values of the form that repeats a run."""

from django.test import Client

from distcron_app.models import Run


def run_page_html(client: Client, run: Run) -> str:
    html = client.get(run.get_absolute_url()).text
    return " ".join(html.split())


def values_of(response):
    form = response.context["form"]
    panel = form.fields["arguments"].widget.panel()
    values = {field.name: field.value() or "" for field in form}
    return values | panel.hidden | {each.name: each.text for each in panel.inputs}
