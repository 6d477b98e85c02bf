"""The schedule form in Chromium."""

import re
from itertools import product
from typing import Any

import pytest
from django.urls import reverse
from playwright.sync_api import Browser, BrowserContext, Locator, Page, Route, expect

from distcron_app.forms.repeat.controls import CONTROLS, KINDS, controls_of
from distcron_app.models import Schedule
from tests.browser.conftest import LOOKS, ZOOMED, SignIn, choose_weekdays, inspect, tab_to
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db(transaction=True)

ADD = "admin:distcron_schedule_add"
# The field names of the visible inputs. A picker has its field's name only in its id.
VISIBLE = "all => all.filter(e => e.checkVisibility()).flatMap(e => [e.name, e.id.slice(3)])"
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)


def strict(route: Route) -> None:
    """Add a CSP that blocks inline code to HTML responses; pass others through."""
    if route.request.resource_type != "document":
        route.fallback()
        return
    answer = route.fetch(max_redirects=0)
    headers = {**answer.headers, "content-security-policy": POLICY}
    route.fulfill(response=answer, headers=headers)


@pytest.fixture
def context(sign_in: SignIn) -> BrowserContext:
    return sign_in(locale="en-GB")


@pytest.fixture
def page(context: BrowserContext) -> Page:
    return context.new_page()


@pytest.fixture
def preview_requests(page: Page) -> list[str]:
    """Collect the data of each preview request."""
    sent: list[str] = []
    page.on(
        "request",
        lambda request: "/preview/" in request.url and sent.append(request.post_data or ""),
    )
    return sent


def preview(page: Page) -> Locator:
    return page.locator("[data-distcron-preview]")


def save(page: Page) -> None:
    # By keyboard, because a preview that arrives during a click moves the button.
    page.locator(".submit-row [name=_save]").press("Enter")


def choose_cron(page: Page, rule: str = "") -> None:
    page.get_by_label("Cron expression", exact=True).first.check()
    page.fill("#id_cron", rule)


@pytest.mark.tier("ci")
def test_weekday_schedule_is_created_by_keyboard(page: Page) -> None:
    page.goto(reverse(ADD))
    keys = page.keyboard
    keys.type("Morning report")  # the name has the focus
    tab_to(page, page.get_by_role("combobox", name="Job"))
    keys.type("one line")  # the job's description
    tab_to(page, page.get_by_role("radio", name="Daily"))
    keys.press("ArrowRight")
    tab_to(page, page.locator("#id_plain_at"))
    keys.type("0900A")
    for day in range(1, 6):
        tab_to(page, page.locator(f"[name=plain_weekdays][value='{day}']"))
        keys.press("Space")
    expect(preview(page)).to_contain_text("At 09:00, Monday to Friday")
    first = preview(page).locator("tbody time").first.get_attribute("datetime")
    tab_to(page, page.locator("#id_timezone"))
    with page.expect_navigation():
        keys.press("Enter")

    schedule = Schedule.objects.get()
    assert (schedule.key, schedule.job) == ("morning-report", "project.demo.heartbeat")
    assert (schedule.cron, schedule.timezone) == ("0 9 * * mon-fri", "Asia/Jakarta")
    assert schedule.next_run_at is not None and schedule.next_run_at.isoformat() == first
    listed = ctl("next", "morning-report", "--json").data["occurrences"]
    assert listed[0]["scheduled_at"] == first.replace("+00:00", "Z")


@pytest.mark.parametrize("locale", ["en", "id"])
def test_the_empty_form_is_short(sign_in: SignIn, locale: str) -> None:
    make_schedule()  # Without a node, the page then has a banner.
    page = sign_in(locale=locale, viewport={"width": 1280, "height": 800}).new_page()
    page.goto(reverse(ADD))
    expect(page.locator(".dc-banner")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollHeight") <= 1300


@pytest.mark.parametrize("locale", ["en", "id"])
def test_the_time_is_near_the_top_on_a_phone(sign_in: SignIn, locale: str) -> None:
    page = sign_in(locale=locale, viewport={"width": 360, "height": 800}).new_page()
    for index, rule in enumerate(("30 2 * * *", "0 9 * * mon-fri", "0 9 15 1 *")):
        schedule = make_schedule(f"report-{index}", job="tests.ledger", cron=rule)
        page.goto(reverse("admin:distcron_schedule_change", args=[schedule.pk]))
        time, status = (page.locator(x).bounding_box() for x in ("#id_plain_at", ".dc-status"))
        assert time and status
        assert time["y"] + time["height"] <= 900 < status["y"], rule


@pytest.mark.parametrize("has_scripts", [True, False])
def test_preview_shows_three_runs_and_more_on_request(sign_in: SignIn, has_scripts: bool) -> None:
    page = sign_in(java_script_enabled=has_scripts, timezone_id="UTC").new_page()
    schedule = make_schedule(cron="0 9 * * *", timezone="Asia/Jakarta")
    page.goto(reverse("admin:distcron_schedule_change", args=[schedule.pk]))
    shown = preview(page).locator("tbody tr:visible")
    expect(shown).to_have_count(3)
    expect(shown.first).not_to_contain_text("UTC", use_inner_text=True)
    page.get_by_label("More runs and time zones").press("Space")
    expect(shown).to_have_count(10)
    expect(shown.first).to_contain_text("02:00 UTC", use_inner_text=True)
    if has_scripts:
        page.fill("#id_plain_at", "10:00")
        expect(shown.last).to_contain_text("10:00 WIB")
        expect(shown).to_have_count(10)


def test_preview_does_not_fold_a_warning(page: Page) -> None:
    page.goto(reverse(ADD))
    choose_cron(page, "30 2 * * *")
    page.fill("#id_timezone", "America/New_York")
    page.fill("#id_starts_at", "2055-03-10")
    shown = preview(page).locator("tbody tr:visible")
    expect(shown.last).to_contain_text(re.compile(r"not exist.* 14 March 2055"))
    expect(shown).to_have_count(5)


def test_each_choice_displays_the_controls_that_apply(sign_in: SignIn) -> None:
    page = sign_in(java_script_enabled=False).new_page()
    page.goto(reverse(ADD))
    inputs = page.locator("#schedule_form [name]")
    choices = {
        "interval_frequency": ("always", "period", "period"),
        "days_frequency": ("each", "few", "each"),
        "weeks_frequency": ("few", "each", "each"),
        "months_frequency": ("each", "quarter2", "few"),
    }
    for kind, index, on in product(
        dict(KINDS), range(3), ("days", "weekday", "before_end", "first_working")
    ):
        selected = {name: values[index] for name, values in choices.items()}
        selected |= {"kind": kind, "plain_on": on}
        page.evaluate(
            """(selected) => {
              const form = document.querySelector("#schedule_form");
              for (const name in selected) form.elements[name].value = selected[name];
            }""",
            selected,
        )
        shown = set(inputs.evaluate_all(VISIBLE)) & set(CONTROLS)
        assert shown == set(controls_of(selected)), selected


@pytest.mark.urls("tests.compatibility.shop.urls")
def test_a_layout_with_few_controls(page: Page) -> None:
    schedule = make_schedule(cron="0 9 31 * *")
    page.goto(f"/FewControls/distcron/schedule/{schedule.pk}/change/")
    on_page = {name for name in CONTROLS if page.locator(f"[name={name}]").count()}
    for kind in ("days", "weeks", "calendar", "cron", "manual", "months"):
        page.check(f"[name=kind][value={kind}]")
        shown = set(page.locator("#schedule_form [name]").evaluate_all(VISIBLE)) & set(CONTROLS)
        assert shown == set(controls_of({"kind": kind})) & on_page
    preview(page).locator("[name=_set]").first.click()
    expect(preview(page)).to_contain_text("0 9 L * *")
    save(page)
    expect(page.locator(".messagelist .success")).to_be_visible()
    assert Schedule.objects.get().cron == "0 9 L * *"


BAD_RULES = [
    ("0 25 * * *", "Hour '25': must be from 0 to 23"),
    ("61 * * * *", "Minute '61': must be from 0 to 59"),
    ("* * * *", "Is the weekday missing?"),
    ("0 0 32 * *", "Day '32': must be from 1 to 31"),
    ("0 0 30 2 *", "never runs"),
    ("0 0 * * mondays", "Weekday 'mondays': unexpected word. Write mon"),
    ("0 0 12 * * ?", "Write five fields: '0 12 * * *'"),
]


def test_preview_updates_while_typing_and_shows_errors(
    page: Page, preview_requests: list[str]
) -> None:
    page.clock.install()
    page.goto(reverse(ADD))
    region = preview(page)
    expect(region).to_contain_text("Enter a schedule")
    page.fill("#id_name", "Report")
    page.fill("#id_timezone", "America/New_York")
    choose_cron(page)
    preview_requests.clear()
    # The page sees 20 ms between the keys, however slow the machine is.
    page.clock.pause_at(page.evaluate("Date.now() / 1000") + 60)
    for letter in "30 2 * * *":
        page.locator("#id_cron").press_sequentially(letter)
        page.clock.run_for(20)
    page.clock.resume()
    expect(region).to_contain_text("At 02:30 every day")
    expect(region.locator("tbody tr")).to_have_count(10)
    # Without debouncing, each of the ten letters would send a request.
    assert len(preview_requests) <= 3
    said = region.locator("[aria-live=polite]")
    for rule, problem in BAD_RULES:
        page.fill("#id_cron", rule)
        expect(said).to_contain_text("Cron expression: ")
        expect(said).to_contain_text(problem)
        expect(page.locator("#id_cron")).to_have_value(rule)
    assert page.input_value("#id_name") == "Report"
    assert Schedule.objects.count() == 0


def test_preview_marks_both_dst_transitions_according_to_the_policy(sign_in: SignIn) -> None:
    page = sign_in(locale="en-GB", timezone_id="Europe/Berlin").new_page()
    page.goto(reverse(ADD))
    region = preview(page)
    choose_cron(page, "30 2 * * *")
    expect(region.locator("tbody tr").first).to_contain_text("02:30 WIB")
    page.fill("#id_timezone", "America/New_York")
    expect(page.locator("[data-part=clock]")).to_contain_text(re.compile("E[SD]T, UTC−[45], now"))
    page.locator(".dc-more > summary").click()
    page.get_by_text("Start jitter and DST").click()
    page.fill("#id_starts_at", "2055-03-14")
    first = region.locator("tbody tr").first
    expect(first).to_contain_text(re.compile(r"02:30 .*not exist.* 14 March 2055"))
    expect(first).to_contain_text("Sun 14 Mar 2055 03:00 EDT")
    expect(first).to_contain_text("Sun 14 Mar 2055 08:00 CET")  # the browser's time zone
    page.select_option("#id_gap", "skip")
    expect(first).to_contain_text("Mon 15 Mar 2055 02:30 EDT")

    page.fill("#id_cron", "30 1 * * *")
    page.fill("#id_starts_at", "2055-11-07")
    expect(first).to_contain_text(re.compile(r"01:30 .*twice.* 7 November 2055"))
    expect(first).to_contain_text("only the first")
    page.select_option("#id_fold", "both")
    expect(region.locator("tbody tr").nth(1)).to_contain_text("Sun 7 Nov 2055 01:30 EST")


def test_job_search_and_argument_inputs_from_the_signature(
    page: Page,
) -> None:
    page.goto(reverse(ADD))
    page.fill("#id_name", "Close")
    job = page.get_by_role("combobox", name="Job")
    job.press_sequentially("invoices")
    found = page.locator(".dc-search").get_by_role("option")
    expect(found).to_have_count(1)
    job.press("Enter")
    expect(job).to_have_value("project.demo.invoice_close")
    batch = page.get_by_label("batch", exact=True)
    expect(batch).to_have_attribute("placeholder", "100")

    batch.press_sequentially("many")
    expect(page.locator("#id_arguments")).to_have_value('{\n  "batch": "many"\n}')
    expect(page.locator(".dc-problem")).to_contain_text("whole number")
    choose_weekdays(page)
    save(page)
    expect(page.locator(".errornote")).to_be_visible()
    expect(batch).to_have_value("many")
    expect(page.locator("#id_name")).to_have_value("Close")
    expect(page.locator("#id_plain_at")).to_have_value("09:00")

    page.get_by_text("Edit as JSON").click()
    page.fill("#id_arguments", '{"batch": 7}')
    expect(batch).to_have_value("7")
    batch.fill("8")
    expect(page.locator("#id_arguments")).to_have_value('{\n  "batch": 8\n}')
    save(page)
    expect(page.locator(".success")).to_be_visible()
    assert Schedule.objects.get().arguments == {"batch": 8}


def test_arguments_are_restored_when_a_job_is_selected_again(page: Page) -> None:
    page.goto(reverse(ADD))
    job = page.get_by_role("combobox", name="Job")
    job.fill("greet")
    job.press("Enter")
    page.get_by_label("name", exact=True).fill("Ratna")
    for word in ("slow", "greet"):
        job.fill(word)
        job.press("Enter")
        expect(page.get_by_label("seconds", exact=True)).to_have_count(int(word == "slow"))
    expect(page.get_by_label("name", exact=True)).to_have_value("Ratna")


def test_edit_conflict_shows_the_other_users_changes(
    context: BrowserContext,
) -> None:
    schedule = make_schedule(name="Report")
    address = reverse("admin:distcron_schedule_change", args=[schedule.pk])
    first, second = context.new_page(), context.new_page()
    for page in (first, second):
        page.goto(address)
    first.fill("#id_name", "Theirs")
    save(first)
    expect(first.locator(".success")).to_be_visible()
    second.fill("#id_plain_at", "07:15")
    second.fill("#id_name", "Mine")
    save(second)
    refusal = second.locator(".errorlist.nonfield")
    expect(refusal).to_contain_text("ratna changed")
    expect(refusal).to_contain_text("“Theirs”, you entered “Mine”")
    expect(second.locator("#id_plain_at")).to_have_value("07:15")
    assert Schedule.objects.get().name == "Theirs"
    refusal.get_by_role("checkbox").check()
    save(second)
    expect(second.locator(".success")).to_be_visible()
    assert (Schedule.objects.get().name, Schedule.objects.get().cron) == ("Mine", "15 7 * * *")


def test_editing_shows_how_the_next_run_moves(page: Page) -> None:
    schedule = make_schedule(cron="30 2 1 1 *")
    page.goto(reverse("admin:distcron_schedule_change", args=[schedule.pk]))
    expect(preview(page).locator("tbody tr")).to_have_count(10)
    expect(page.locator(".dc-moved")).to_have_count(0)
    page.fill("#id_plain_at", "04:30")
    expect(page.locator(".dc-moved")).to_contain_text("02:30 WIB, after saving")


def test_without_javascript_every_button_works(sign_in: SignIn) -> None:
    page = sign_in(locale="en-GB", java_script_enabled=False).new_page()
    page.goto(reverse(ADD))
    page.fill("#id_name", "Report")
    page.select_option("#id_job", "project.demo.slow_report")
    page.get_by_role("button", name="Show the arguments of this job").click()
    page.get_by_label("seconds", exact=True).fill("30")
    choose_cron(page, "0 0 13 * fri")
    page.locator("[name=_preview]").last.click()
    assert page.url.endswith("#distcron-preview")
    assert "on the 13th or any Friday" in preview(page).inner_text()
    page.get_by_role("button", name="Require both to match").click()
    assert "on the 13th, only if that is Friday" in preview(page).inner_text()
    assert Schedule.objects.count() == 0
    page.press("#id_name", "Enter")
    schedule = Schedule.objects.get()
    assert (schedule.cron, schedule.arguments) == ("0 0 13 * &fri", {"seconds": 30})
    assert schedule.key == "report"


# Omit forced colours, in which axe reports low contrast in Django's own header.
@pytest.mark.parametrize("look", LOOKS[:-1])
def test_expanded_form_is_accessible_and_fits_the_viewport(
    sign_in: SignIn, problems: list[str], look: dict[str, Any]
) -> None:
    page = sign_in(**look).new_page()
    page.goto(reverse(ADD))
    choose_weekdays(page)
    expect(preview(page).locator("tbody tr")).to_have_count(10)
    page.locator(".dc-more > summary").click()
    for group in page.locator(":is(.dc-more details, .distcron-optional) summary").all():
        group.click()
    problems += inspect(page)


def test_form_is_usable_with_forced_colours(
    browser: Browser, sign_in: SignIn, live_server: Any
) -> None:
    """Includes 320 px, but not Django's own header, which does not adapt."""
    context = browser.new_context(base_url=live_server.url, locale="en-GB", **ZOOMED)
    context.add_cookies(sign_in(java_script_enabled=False).cookies())  # type: ignore[arg-type]
    page = context.new_page()
    page.goto(reverse(ADD))
    choose_weekdays(page)
    expect(preview(page).locator("tbody tr")).to_have_count(10)
    page.locator(".dc-more > summary").click()
    for group in page.locator(":is(.dc-more details, .distcron-optional) summary").all():
        group.click()
    found = inspect(page, "#content-main")
    # The tick is drawn in forced colours unless the page's CSS has replaced it.
    ticks = page.locator("#schedule_form :is([type=checkbox], [type=radio]):not([hidden])")
    looks = ticks.evaluate_all("all => all.map((each) => getComputedStyle(each).appearance)")
    context.close()
    assert found == []
    assert set(looks) == {"auto"}


def test_form_works_under_a_strict_csp(browser: Browser, sign_in: SignIn, live_server: Any) -> None:
    # Skip axe, because the CSP blocks its injected styles.
    context = browser.new_context(base_url=live_server.url, locale="en-GB")
    context.add_cookies(sign_in(java_script_enabled=False).cookies())  # type: ignore[arg-type]
    context.route("**/admin/**", strict)
    page, said = context.new_page(), []
    page.on("console", lambda message: said.append(message.text))
    page.goto(reverse(ADD))
    page.get_by_role("combobox", name="Job").fill("greet")
    choose_weekdays(page)
    expect(preview(page)).to_contain_text("At 09:00, Monday to Friday")
    refused = [text for text in said if "Content Security Policy" in text]
    context.close()
    assert refused == []


def test_a_command_with_retries_and_an_alert_needs_no_advanced_section(page: Page) -> None:
    page.goto(f"{reverse(ADD)}?next={reverse('distcron:schedules')}")
    page.fill("#id_name", "Clear sessions")
    job = page.get_by_role("combobox", name="Job")
    job.fill("clearsessions")
    job.press("Enter")
    page.get_by_label("args", exact=True).fill("--verbosity 2")
    choose_weekdays(page)
    for section in page.locator(".distcron-optional summary").all():
        section.click()
    expect(page.get_by_label("Retry backoff")).to_be_hidden()
    page.get_by_label("Maximum attempts").fill("3")
    expect(page.get_by_label("Retry backoff")).to_be_visible()
    expect(page.get_by_label("Timeout per attempt")).to_be_visible()
    page.get_by_label("Recipients").fill("ops@example.org")
    expect(page.locator(".dc-more[open]")).to_have_count(0)
    with page.expect_navigation():
        save(page)

    schedule = Schedule.objects.get()
    assert page.url.endswith(schedule.get_absolute_url())
    assert (schedule.job, schedule.cron) == ("distcron.management_command", "0 9 * * mon-fri")
    assert schedule.arguments == {"command": "clearsessions", "args": ["--verbosity", "2"]}
    assert (schedule.max_attempts, schedule.notify) == (3, "ops@example.org")


def test_hidden_fields_keep_their_values_and_reappear_with_an_error(page: Page) -> None:
    schedule = make_schedule(
        max_attempts=3, backoff="fixed", retry_stops_at_next=True, max_queued=7
    )
    page.goto(reverse("admin:distcron_schedule_change", args=[schedule.pk]))
    delay, interval = page.locator("#id_backoff_delays"), page.locator("#id_interval_seconds")
    page.check("[name=kind][value=interval]")
    for field in (delay, interval):
        field.fill("soon")
    page.fill("#id_max_attempts", "1")
    choose_weekdays(page)
    for field in (delay, interval):
        expect(field).to_be_hidden()
    with page.expect_navigation():
        save(page)
    expect(interval).to_be_hidden()  # it belongs to another choice, and is ignored
    delay.fill("45")
    with page.expect_navigation():
        save(page)

    schedule.refresh_from_db()
    assert (schedule.max_attempts, schedule.backoff, schedule.backoff_delays) == (1, "fixed", "45")
    assert (schedule.retry_stops_at_next, schedule.max_queued) == (True, 7)
