"""Emails arrive once through backends that refuse extra headers, and keep SMTP's line limit.

The providers' APIs are simulated. Every kind of alert is sent by the same ``send()``.
"""

import json
import smtplib
import urllib.error
from email import message_from_bytes, policy

import pytest
import requests
from anymail.exceptions import AnymailUnsupportedFeature
from django.core.mail.backends import locmem

from distcron_app.conf import get_config
from distcron_app.notifications.messages import Message
from distcron_app.notifications.sending import NotSent, send
from tests.mail_backends import use_backend
from tests.receivers import WebhookServer, webhook_server

ADDRESS = "ops@example.com"
HEADERS = {"Message-ID", "Auto-Submitted"}


def send_email(text="Invoices failed"):
    message = Message(id="1", subject="Alert", text=text, chat="", events=[])
    send(ADDRESS, message, get_config())


class Provider(WebhookServer):
    """An email API. It accepts an email before it responds with a ``status`` other than 200."""

    def __init__(self):
        super().__init__()
        self.response_headers = {"Content-Type": "application/json", "X-Message-Id": "1"}
        self.allows_headers = False
        self.allows_sender = True
        # The names of the extra headers of each accepted email.
        self.accepted = []

    def respond(self, path, document):
        headers = self.header_names(document)
        if not self.allows_sender or (headers and not self.allows_headers):
            status, answer = self.refusal
        else:
            self.accepted.append(headers)
            status, answer = (self.status, {}) if self.status != 200 else self.acceptance
        return status, json.dumps(answer).encode()


class Mailjet(Provider):
    options = (("api_key", "key"), ("secret_key", "secret"))
    refusal = 400, {"Messages": [{"Status": "error", "Errors": [{"ErrorCode": "refusal-code"}]}]}
    acceptance = (
        200,
        {"Messages": [{"Status": "success", "To": [{"Email": ADDRESS, "MessageID": 1}]}]},
    )

    def header_names(self, document):
        return set(document["Globals"].get("Headers", ()))


class MailerSend(Provider):
    options = (("api_token", "token"),)
    refusal = 422, {"message": "refusal-code"}
    acceptance = 202, {}

    def header_names(self, document):
        return {each["name"] for each in document.get("headers", ())}


@pytest.fixture(params=[Mailjet, MailerSend])
def provider(request, settings, monkeypatch):
    """Send email with Anymail's real backend."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    name = request.param.__name__
    path = f"anymail.backends.{name.lower()}.EmailBackend"
    with webhook_server(request.param) as server:
        options = dict(server.options, api_url=server.url)
        settings.MAILERS = {"default": {"BACKEND": path, "OPTIONS": options}}
        yield server


@pytest.mark.parametrize(("allowed", "kept", "posts"), [(True, HEADERS, 1), (False, set(), 2)])
def test_a_provider_accepts_one_email_with_the_headers_that_it_allows(
    provider, allowed, kept, posts
):
    provider.allows_headers = allowed
    send_email()
    assert (provider.accepted, len(provider.posts)) == ([kept], posts)


def test_a_refusal_for_another_reason_is_reported(provider):
    provider.allows_sender = False
    with pytest.raises(NotSent, match="refusal-code"):
        send_email()
    assert len(provider.posts) == 2


@pytest.mark.parametrize("status", [429, 504])
def test_another_http_error_does_not_repeat_the_email(provider, status):
    provider.allows_headers, provider.status = True, status
    with pytest.raises(NotSent, match=str(status)):
        send_email()
    assert provider.accepted == [HEADERS]


class Picky(locmem.EmailBackend):
    """Raises or returns ``outcome`` for an email with extra headers."""

    outcome = None

    def send_messages(self, messages):
        if not messages[0].extra_headers:
            return super().send_messages(messages)
        if not isinstance(self.outcome, Exception):
            return self.outcome
        if vars(self).get("fail_silently"):
            return 0
        raise self.outcome


class Silent(Picky):
    def __init__(self, **kwargs):
        super().__init__(**kwargs)
        self.fail_silently = True


# A project's subclass of django-post-office's backend, which returns 0 for a queued email.
class PostOffice(type("EmailBackend", (Picky,), {"__module__": "post_office.backends"})):
    pass


@pytest.fixture
def use_outcome(settings, monkeypatch):
    def use(outcome, backend="Picky"):
        monkeypatch.setattr(Picky, "outcome", outcome)
        use_backend(settings, backend, module=__name__)

    return use


def http_errors(status):
    """Return the errors of urllib, requests, boto3 and a generated API client."""
    response = requests.Response()
    response.status_code = status
    boto, generated = Exception(), Exception()
    boto.response, generated.status = {"ResponseMetadata": {"HTTPStatusCode": status}}, status
    plain = urllib.error.HTTPError("", status, "", {}, None)
    plain.close()
    return plain, requests.HTTPError(response=response), boto, generated


@pytest.mark.parametrize(
    "outcome",
    [
        AnymailUnsupportedFeature("extra_headers"),
        NotImplementedError(),
        smtplib.SMTPDataError(550, b"invalid Message-ID"),
        *http_errors(400),
    ],
)
def test_a_refused_email_is_sent_without_the_headers(use_outcome, mailoutbox, outcome):
    use_outcome(outcome)
    send_email()
    assert [(each.to, each.body) for each in mailoutbox] == [([ADDRESS], "Invoices failed")]


@pytest.mark.parametrize("backend", ["Picky", "Silent"])
@pytest.mark.parametrize(
    "outcome",
    [
        0,
        TimeoutError(),
        requests.ConnectionError(),
        ValueError("the response is not JSON"),
        smtplib.SMTPServerDisconnected(),
        smtplib.SMTPDataError(451, b"try again later"),
        *http_errors(500),
    ],
)
def test_another_failure_waits_for_the_retry(use_outcome, mailoutbox, outcome, backend):
    use_outcome(outcome, backend)
    with pytest.raises(NotSent):
        send_email()
    assert mailoutbox == []


@pytest.mark.parametrize(
    ("backend", "outcome"), [("PostOffice", 0), ("Picky", None), ("Picky", ["a Celery result"])]
)
def test_a_queued_email_counts_as_sent(use_outcome, mailoutbox, backend, outcome):
    use_outcome(outcome, backend)
    send_email()
    assert mailoutbox == []


class WithFallback(Silent):
    """Uses a second provider if the first has failed."""

    def send_messages(self, messages):
        return super().send_messages(messages) or locmem.EmailBackend.send_messages(self, messages)


def test_a_silent_backend_stays_silent(use_outcome, mailoutbox):
    use_outcome(TimeoutError(), "WithFallback")
    send_email()
    assert [set(each.extra_headers) for each in mailoutbox] == [HEADERS]


def test_a_failure_of_post_office_waits_for_the_retry(use_outcome, mailoutbox, settings):
    settings.POST_OFFICE = {"DEFAULT_PRIORITY": "now"}
    use_outcome(0, "PostOffice")
    with pytest.raises(NotSent):
        send_email()
    assert mailoutbox == []


@pytest.mark.parametrize("piece", ["x" * 400, "é" * 400, "語" * 400], ids=["1", "2", "3"])
@pytest.mark.parametrize("separator", ["", *"\r\v\f\x1c\x1d\x1e\x85\u2028\u2029"], ids=ascii)
def test_no_line_exceeds_the_limit_of_smtp(mailoutbox, separator, piece):
    send_email(separator.join([piece] * 9))
    data = mailoutbox[0].message().as_bytes()
    assert max(map(len, data.splitlines())) <= 998
    text = message_from_bytes(data, policy=policy.default).get_content()
    assert "".join(text.split()) == piece * 9
