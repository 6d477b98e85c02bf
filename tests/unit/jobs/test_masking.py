"""Recognizing, declaring, masking and restoring secrets."""

import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from distcron_app import job
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.jobs.concurrency_keys import key_problem
from distcron_app.jobs.secrets.masking import MASK, mask, mask_problem, masked_arguments
from distcron_app.jobs.secrets.restoring import ExposedSecret
from tests.cost import at_most_calls, hang_guard
from tests.sizes import size

SECRET = "hunter2"


@pytest.mark.parametrize(
    "name",
    [
        "apikey",
        "APIKEY",
        "pwd",
        "db_pass",
        "pass",
        "PGPASSWORD",
        "MYSQL_PWD",
        "SENTRY_DSN",
        "accesstoken",
        "clientsecret",
        "key",
        "stripe_key",
        "s3_secret_key",
        "s3_access_key",
        "X-Api-Key",
        "Cookie",
        "password2",
    ],
)
def test_secret_names_are_masked(name):
    assert masked_arguments({name: SECRET}) == {name: MASK}


@pytest.mark.parametrize(
    "name",
    [
        "s3_key",
        "S3_KEY",
        "sort_key",
        "cacheKey",
        "idempotency_key",
        "key_prefix",
        "max_tokens",
        "first_pass",
        "pass_count",
        "bypass",
        "passenger",
    ],
)
def test_ordinary_names_are_shown(name):
    assert masked_arguments({name: SECRET}) == {name: SECRET}


@pytest.mark.parametrize(
    "value",
    [
        "postgres://app:hunter2@db.example/app",
        "redis://:hunter2@cache.example:6379/0",
        "https://hunter2@git.example/repo.git",
        "https://api.example/v1?page=2&access_token=hunter2&size=5",
        "https://hooks.slack.com/services/hunter2",
        "host=db password=hunter2 user=app",
        "Server=db;Pwd=hunter2;User Id=app",
        "PGPASSWORD='hunter2' pg_dump app",
        "backup --password hunter2 --verbose",
        "curl -H 'Authorization: Bearer hunter2' -s",
        "curl -u app:hunter2 -s",
        "mysqldump -phunter2 app",
        "host = db password = hunter2 user = app",
        "user: app\npassword: hunter2",
        "https://api.telegram.org/bothunter2/sendMessage",
        "sshpass -p hunter2 ssh -p 22 app",
        ["/usr/bin/sshpass", "-p", "hunter2", "ssh", "-p", "22"],
        '{"password": "hunter2", "user": "app"}',
        ["--password=hunter2", "--verbose"],
        ["--api-key", "hunter2", "report"],
        ["curl", "-u", "app:hunter2", "-H", "X-Api-Key: hunter2"],
        ["/usr/bin/mysql", "-phunter2"],
        [{"urls": ["--database=mysql://app:hunter2@db/app"]}],
    ],
    ids=str,
)
def test_embedded_secrets_are_masked_and_restored(value):
    arguments = {"value": value}
    shown = masked_arguments(arguments)
    assert shown == json.loads(json.dumps(arguments).replace(SECRET, MASK))
    assert masked_arguments(shown) == shown
    assert registry.restore_secrets(shown, "", arguments, "") == arguments
    assert mask(f"login with {SECRET} failed", arguments) == f"login with {MASK} failed"


@pytest.mark.parametrize("password", ["p@ss:word", "ab/cd+e=", "p%40ss#1", "a;b&c"])
@pytest.mark.parametrize("form", ["postgres://app:{}@db/app", "tool --password={} run"])
def test_passwords_with_punctuation_are_masked_whole(form, password):
    assert masked_arguments({"value": form.format(password)}) == {"value": form.format(MASK)}


@pytest.mark.parametrize(
    "value",
    [
        "https://example.com:8443/users/ada@example.com?sort_key=name",
        "ssh://git@example.com/repo.git",
        "Reset your password today",
        ["pg_dump", "--no-password", "shop", "-p5432", "--password", "--verbose"],
    ],
    ids=str,
)
def test_similar_text_is_shown(value):
    assert masked_arguments({"value": value}) == {"value": value}


@pytest.mark.parametrize(
    ("stored", "edited"),
    [
        ("postgres://app:hunter2@db/app", "postgres://app:hunter2@db2/shop"),
        (["--password=hunter2"], ["--verbose", "--password=hunter2"]),
        (["--token", "other", "--password", "hunter2"], ["--password", "hunter2", "-v", "2"]),
        ([{"id": 1, "pwd": "other"}, {"id": 2, "pwd": "hunter2"}], [{"id": 2, "pwd": "hunter2"}]),
    ],
)
def test_editing_around_a_mask_keeps_the_secret(stored, edited):
    typed = masked_arguments({"value": edited})
    assert registry.restore_secrets(typed, "", {"value": stored}, "") == {"value": edited}


@pytest.mark.parametrize(
    ("stored", "typed"),
    [
        ("postgres://app:hunter2@db/app", "postgres://app:••••"),
        ("postgres://app:hunter2@db/app", "postgres://app:••••x@db/app"),
        ("password='a hunter2'", "password='••••"),
        ("--password hunter2", "--no---password ••••"),
        ("Bearer hunter2hunter2", "xBearer ••••"),
        (["mysql", "-phunter2"], ["-p••••"]),
        (["--token", "hunter2"], ["--token", "•••• x", "--pwd=hunter2"]),
        (["--token", "hunter2"], ["-v", "--token ••••", "x--token ••••"]),
    ],
    ids=str,
)
def test_an_edit_that_would_expose_a_secret_is_refused(stored, typed):
    with pytest.raises(ExposedSecret, match="'value' would no longer be masked"):
        registry.restore_secrets({"value": typed}, "", {"value": stored}, "")


def test_a_secret_that_overlaps_another_leaves_no_part_of_it():
    arguments = {"password": SECRET, "token": "with h"}
    assert mask(f"login with {SECRET} failed", arguments) == f"login {MASK} failed"


def test_bullets_typed_by_a_user_are_text():
    assert mask_problem({"pwd": SECRET, "label": f"Card {MASK} 42"}, {"pwd": SECRET}) == ""


PIECES = ["--pwd", "=", " ", "://", ":", "@", "a", "b", '"', "-u", "&", MASK]
TEXTS = st.lists(st.sampled_from(PIECES), max_size=8).map("".join)


@pytest.mark.tier("ci")
@settings(derandomize=True)
@given(TEXTS | st.lists(TEXTS, max_size=4))
def test_submitting_masked_arguments_unchanged_changes_nothing(value):
    stored = {"value": value}
    assert registry.restore_secrets(masked_arguments(stored), "", stored, "") == stored


REPEATED = ["a", "A", "a-", "://a:", "pwd=", 'pwd="', "-u ", "@"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("piece", REPEATED)
def test_long_repetitive_text_is_scanned_quickly(piece):
    with at_most_calls(300_000):
        assert masked_arguments({"value": piece * (65_536 // len(piece)) + "="})["value"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("piece", REPEATED)
@pytest.mark.parametrize("end", ["=", "!"])
def test_no_pattern_backtracks_over_repetitive_text(piece, end):
    """At full size, a pattern that takes quadratic time needs about 10**11 steps."""
    with hang_guard():
        assert masked_arguments(
            {"value": piece * (size(200_000, full=500_000) // len(piece)) + end}
        )["value"]


class TestDeclarations:
    @pytest.fixture
    def declared(self, monkeypatch):
        monkeypatch.setattr(registry, "_jobs", {})

        @job(name="test.pay", secret="pin", not_secret=["page_token"])
        def pay(pin: int = 0, page_token: str = "", dsn: str = ""): ...

        return registry.get("test.pay")

    @pytest.mark.parametrize("name", ["test.pay", "test.former_name", None])
    def test_declarations_override_names(self, declared, name):
        shown = registry.masked_arguments({"pin": 4711, "page_token": "next"}, name)
        assert shown == {"pin": MASK, "page_token": "next"}
        assert [parameter.is_secret for parameter in declared.parameters] == [True, False, False]

    def test_a_renamed_job_that_lost_a_parameter_keeps_its_secrets(self, declared):
        shown = registry.masked_arguments({"pin": 4711, "gone": 1}, "test.former_name")
        assert shown == {"pin": MASK, "gone": 1}

    def test_other_jobs_are_unaffected(self, declared):
        job(name="test.other")(lambda pin, page_token: None)
        arguments = {"pin": 7, "page_token": "next"}
        assert registry.masked_arguments(arguments, "test.other") == {"pin": 7, "page_token": MASK}
        assert registry.masked_arguments(arguments) == {"pin": MASK, "page_token": MASK}

    def test_concurrency_key_follows_declarations(self, declared):
        assert "secret" in key_problem("{pin}", declared, {})
        assert key_problem("{page_token}", declared, {}) == ""

    def test_validation_error_does_not_quote_a_secret(self, declared):
        with pytest.raises(InvalidArguments) as caught:
            declared.check({"pin": SECRET * 20})
        assert SECRET not in str(caught.value)

    def test_validation_error_does_not_quote_a_part_that_holds_a_secret(self, declared):
        @job(name="test.numbers")
        def numbers(items: list[int]): ...

        with pytest.raises(InvalidArguments, match="item 2") as caught:
            registry.get("test.numbers").check({"items": [1, f"--password={SECRET * 20}"]})
        assert SECRET not in str(caught.value)

    def test_conversion_must_not_expose_a_secret(self, declared):
        @job(name="test.path")
        def path(dsn: Path): ...

        typed, stored = {"dsn": "db://ada:••••@db"}, {"dsn": "db://ada:hunter2@db"}
        with pytest.raises(ExposedSecret):
            registry.restore_secrets(typed, "test.path", stored, "test.pay")

    def test_mask_is_never_saved_in_place_of_a_secret(self, declared):
        with pytest.raises(InvalidArguments, match="Enter its value"):
            declared.parse('{"dsn": "db://bob:••••@db"}', {"dsn": "db://ada:hunter2@db"})

    @pytest.mark.parametrize(
        ("options", "message"),
        [({"secret": ["pn"]}, "not a parameter"), ({"secret": "pin", "not_secret": "pin"}, "both")],
    )
    def test_invalid_declaration_is_refused(self, options, message):
        with pytest.raises(ValueError, match=message):
            job(name="test.invalid", **options)(lambda pin: None)
