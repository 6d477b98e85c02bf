"""Web servers for a host project, and an HTTP client that submits forms as a browser does."""

import socket
import urllib.request
from dataclasses import dataclass
from email.message import Message
from html.parser import HTMLParser
from urllib.error import HTTPError
from urllib.parse import urlencode, urljoin

from tests.hosts.project import TIMEOUT
from tests.services import HOST, free_port

PASSWORD = "a-password-for-tests"
GUNICORN = "gunicorn mysite.wsgi --bind={host}:{port} --timeout=0 --no-control-socket"
UVICORN = "uvicorn mysite.asgi:application --host={host} --port={port} --lifespan=off"
RUNSERVER = "python manage.py runserver --noreload {host}:{port}"


def serve(host, command=GUNICORN, env=None):
    """Start a web server and return its URL."""
    port = free_port()
    process = host.spawn(*command.format(host=HOST, port=port).split(), env=env)
    host.wait_for(lambda: is_listening(port) or not process.is_running, "the web server")
    assert process.is_running, process.output
    return f"http://{HOST}:{port}"


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def create_admin(host):
    """Create the superuser "admin" and return an API token for it."""
    return host.shell(f"""
        from django.contrib.auth.models import User
        from distcron_app.operations.tokens import create_token

        user = User.objects.create_superuser("admin", password="{PASSWORD}")
        print(create_token(user, "tests", actor="tests", via="cli")[1])
    """).splitlines()[-1]


@dataclass
class Response:
    url: str
    status: int
    headers: Message
    text: str


class Document(HTMLParser):
    """The attributes of a page's elements, and the initial data of each of its forms."""

    def __init__(self, text):
        super().__init__()
        self.elements, self.forms = [], []
        self._form, self._select, self._textarea = {}, None, None
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        self.elements.append(attrs)
        name, value = attrs.get("name"), attrs.get("value")
        if tag == "form":
            self._form = {}
            self.forms.append(self._form)
        elif tag == "select":
            self._select = None if "multiple" in attrs else name
        elif tag == "option" and self._select:
            if "selected" in attrs or self._select not in self._form:
                self._form[self._select] = value
        elif tag == "textarea":
            self._textarea = name
        elif tag == "input" and name and attrs.get("type") != "submit":
            if attrs.get("type") not in ("checkbox", "radio"):
                self._form[name] = value or ""
            elif "checked" in attrs:
                self._form.setdefault(name, []).append("on" if value is None else value)

    def handle_data(self, data):
        if self._textarea:
            self._form[self._textarea] = data.strip()

    def handle_endtag(self, tag):
        self._textarea = None


class Browser:
    """Keeps cookies and follows redirects. Paths are relative to ``base``."""

    def __init__(self, base, tls=None):
        self.base = f"{base}/"
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPCookieProcessor(),
            urllib.request.HTTPSHandler(context=tls),
        )

    def open(self, path, data=None, token=None):
        url = urljoin(self.base, path)
        headers = {"Referer": url} | ({"Authorization": f"Bearer {token}"} if token else {})
        try:
            response = self._opener.open(
                urllib.request.Request(url, data, headers), timeout=TIMEOUT
            )
        except HTTPError as error:
            response = error
        with response:
            return Response(
                response.url, response.status, response.headers, response.read().decode()
            )

    def get(self, path, token=None):
        """Return the text of a URL that must respond with 200, without a redirect."""
        response = self.open(path, token=token)
        assert (response.status, response.url) == (200, urljoin(self.base, path)), response.text[
            :500
        ]
        return response.text

    def submit(self, path, **values):
        """Fill in the form that has the first of these fields, and expect a redirect."""
        forms = Document(self.get(path)).forms
        form = next(form for form in forms if next(iter(values)) in form)
        response = self.open(path, urlencode(form | values, doseq=True).encode())
        errors = [line for line in response.text.splitlines() if "errorlist" in line]
        assert response.status == 200, response.text[:500]
        assert response.url != urljoin(self.base, path), errors
        return response

    def log_in(self, **values):
        self.submit("admin/login/", username="admin", password=PASSWORD, **values)

    def add_schedule(self, key, job, seconds, **values):
        """Create an interval schedule in the admin."""
        timing = {"kind": "interval", "interval_seconds": seconds, "interval_seconds_unit": 1}
        if "max_runs" in values:
            timing |= {"ends": "runs", "max_runs": values.pop("max_runs")}
        self.submit("admin/distcron/schedule/add/", key=key, name=key, job=job, **timing, **values)
