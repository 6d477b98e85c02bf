"""The admin's forms in Chromium, in a project with only the admin's own styles."""

import pytest
from playwright.sync_api import sync_playwright

from distcron_app.admin.schedule_actions import ADMIN_ACTIONS
from tests.browser.conftest import CHROMIUM, FLAGS
from tests.hosts.web import PASSWORD, RUNSERVER, create_admin, serve

JOBS = """
    from distcron_app import job

    @job
    def send(batch: int = 100, dry_run: bool = False): ...
"""
ROWS = """
    from distcron_app import cron, schedules
    from distcron_app.models import Calendar

    schedules.create_or_update("send", "shop.send", cron("0 9 * * *"))
    Calendar.objects.create(name="Holidays")
"""
OTHER_FORMS = (
    *("schedule/1/change/", "calendar/add/", "calendar/1/change/", "apitoken/add/"),
    *(f"schedule/act/{verb}/?ids=1" for verb in ADMIN_ACTIONS),
)
# Return the displayed controls that are outside the window, too small, or covered or clipped.
UNUSABLE = """() => {
  document.querySelectorAll("#content details").forEach(each => each.open = true);
  const all = document.querySelectorAll("#content form :is(input, select, textarea, button)");
  const shown = [...all].filter(each => each.checkVisibility() && !each.matches(".dc-first"));
  if (!shown.length) return ["no controls"];
  return shown.filter(each => {
    each.scrollIntoView({block: "center"});
    // Undo any sideways scrolling, which a user could not do in a clipped row.
    for (let parent = each; parent; parent = parent.parentElement) parent.scrollLeft = 0;
    const {left, right, top, width, height} = each.getBoundingClientRect();
    const isReachable = x => each.contains(document.elementFromPoint(x, top + height / 2));
    return Math.min(width, height) < 12 || !isReachable(left + 4) || !isReachable(right - 4);
  }).map(each => `${each.name || each.id}=${each.value}`);
}"""


@pytest.fixture(scope="module")
def admin_url(make_module_host):
    host = make_module_host(jobs=JOBS, settings="DEBUG = True")
    create_admin(host)
    host.shell(ROWS)
    yield f"{serve(host, RUNSERVER)}/admin/distcron/"
    host.close()


@pytest.fixture(params=[360, 1280])
def page(request, admin_url):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        page = browser.new_page(
            base_url=admin_url, viewport={"width": request.param, "height": 800}
        )
        page.goto(admin_url)
        page.get_by_label("Username").fill("admin")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        page.wait_for_url(admin_url)
        yield page
        browser.close()


def test_every_control_of_the_schedule_form_is_usable(page):
    page.goto("schedule/add/")
    assert page.evaluate(UNUSABLE) == []
    kinds = page.locator("[name=kind]:visible").all()
    assert len(kinds) > 5
    for kind in kinds:
        kind.check()
        assert page.evaluate(UNUSABLE) == [], kind.input_value()
        # Further rows depend on the choices in these lists.
        for choices in page.locator("[name$=_frequency]:visible, [name=plain_on]:visible").all():
            for index in reversed(range(choices.locator("option").count())):
                choices.select_option(index=index)
                assert page.evaluate(UNUSABLE) == [], (kind.input_value(), index)


def test_every_control_of_the_other_forms_is_usable(page):
    unusable = {}
    for path in OTHER_FORMS:
        assert page.goto(path).ok, path
        unusable[path] = page.evaluate(UNUSABLE)
    assert unusable == {path: [] for path in OTHER_FORMS}
