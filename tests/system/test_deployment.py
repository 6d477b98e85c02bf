"""Run the bundled server configurations on free ports."""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from project.demo.site import copy_nginx, make_certificate
from tests.services import free_port, wait_for
from tests.services.postgres import postgres_cluster
from tests.services.redis import redis_server
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.deployment import METRICS_TOKEN, NGINX, ROOT, SERVER_NAME, Deployment

pytestmark = pytest.mark.tier("ci")

LOGROTATE = shutil.which("logrotate") or "/usr/sbin/logrotate"

ADD_REPORT = """
from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from datetime import timedelta
Schedule.objects.create(
    key="report", name="report", job="project.demo.slow_report", arguments={"seconds": 4},
    kind="once", run_at=database_now() + timedelta(seconds=1),
)
"""


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    folder = tmp_path_factory.mktemp("deployment")
    with redis_server(appendonly=True) as redis:
        host = Deployment(folder, redis.url)
        try:
            host.start()
            yield host
        finally:
            host.stop()
    wait_for(lambda: not _processes_naming(str(folder)), PATIENCE_SECONDS, "all processes to exit")


@pytest.fixture
def running_node(deployment: Deployment) -> None:
    """Restart the shared node if a test has stopped it: xdist may run the tests in any order."""
    if deployment.active_node() is None:
        deployment.supervisorctl("start", "distcron-scheduler")
        wait_for(deployment.active_node, PATIENCE_SECONDS, "an active node")


def test_nginx_accepts_the_shipped_file(deployment: Deployment) -> None:
    command = [NGINX, "-t", "-c", str(deployment.folder / "nginx.conf")]
    done = subprocess.run(command, capture_output=True, text=True)
    assert "syntax is ok" in done.stderr
    assert "warn" not in done.stderr


def test_nginx_accepts_the_shipped_file_beside_a_default_site(tmp_path):
    http_port, https_port = free_port(), free_port()
    make_certificate(tmp_path, f"DNS:{SERVER_NAME}")
    copy_nginx(tmp_path, http_port=http_port, https_port=https_port, web_port=free_port())
    with open(tmp_path / "nginx" / "distcron.conf", "a") as file:
        file.write(f"""
            server {{
                listen 127.0.0.1:{http_port} default_server;
                listen 127.0.0.1:{https_port} ssl default_server;
                server_name _;
                include {tmp_path}/nginx/tls.conf;
            }}
        """)
    command = [NGINX, "-t", "-c", tmp_path / "nginx.conf"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    assert "warn" not in result.stderr


@pytest.mark.parametrize("key", ["live", "ready", "metrics", "login", "static"])
def test_api_is_reachable_for_a_key_that_nginx_uses_as_a_path(deployment, key):
    for path in (f"/cron/api/schedules/{key}", f"/cron/api/schedules/{key}/run"):
        response = deployment.get(path, client="127.0.0.2")
        assert (response.status, response.headers["Content-Type"]) == (401, "application/json")


@pytest.mark.parametrize("path", ["/live", "/cron/ready", "/admin/distcron/dashboard/metrics"])
def test_probes_are_refused_to_clients_outside_the_allow_list(deployment, path):
    assert deployment.get(path, client="127.0.0.2").status == 403


def test_https_response_has_each_security_header_once(deployment: Deployment) -> None:
    reply = deployment.get("/admin/login/")
    assert reply.status == 200
    found = {name.lower(): reply.headers.get_all(name) for name in reply.headers}
    assert found["strict-transport-security"] == ["max-age=31536000; includeSubDomains"]
    assert found["x-frame-options"] == ["DENY"]
    assert found["x-content-type-options"] == ["nosniff"]
    assert found["referrer-policy"] == ["same-origin"]
    assert len(found["permissions-policy"]) == 1
    assert found["server"] == ["nginx"]


def test_csp_header_is_set_once_by_django(deployment: Deployment) -> None:
    policies = deployment.get("/login/").headers.get_all("Content-Security-Policy")
    assert policies is not None and len(policies) == 1
    assert "default-src 'none'" in policies[0]


def test_response_and_gunicorn_log_share_a_request_id(deployment: Deployment) -> None:
    forged = {"X-Request-ID": "forged"}
    (name,) = deployment.get("/login/", **forged).headers.get_all("X-Request-ID") or ()
    assert re.fullmatch("[0-9a-f]{32}", name)
    log = deployment.folder / "web.log"
    line = rf'^127\.0\.0\.1 "GET /login/ .*ms {name}$'
    wait_for(
        lambda: re.search(line, log.read_text(), re.MULTILINE),
        PATIENCE_SECONDS,
        "the request's line",
    )


def test_dashboard_requires_login_over_https(deployment: Deployment) -> None:
    reply = deployment.get("/cron/")
    assert reply.status == 302
    assert reply.headers["Location"] == "/login/?next=/cron/"


def test_probes_respond_to_local_clients(deployment: Deployment) -> None:
    assert deployment.get("/live").status == 200
    assert deployment.get("/ready").status == 200


@pytest.mark.usefixtures("running_node")
def test_metrics_require_the_token_and_a_local_client(deployment: Deployment) -> None:
    token = {"Authorization": f"Bearer {METRICS_TOKEN}"}
    reply = deployment.get("/metrics", **token)
    assert reply.status == 200
    # A node that another test has killed counts as alive until its heartbeat is overdue.
    alive = b'distcron_nodes{state="alive"} 1\n'
    wait_for(
        lambda: alive in deployment.get("/metrics", **token).body, PATIENCE_SECONDS, "one live node"
    )
    assert deployment.get("/metrics").status == 401
    assert deployment.get("/metrics", client="127.0.0.2", **token).status == 403


def test_login_cookies_are_secure(deployment: Deployment) -> None:
    cookies = deployment.get("/admin/login/").headers.get_all("Set-Cookie")
    assert cookies and all("Secure" in cookie for cookie in cookies)


def test_http_redirects_to_https(deployment: Deployment) -> None:
    reply = deployment.get("/admin/?next=1", tls=False)
    assert reply.status == 301
    assert reply.headers["Location"] == f"https://{SERVER_NAME}/admin/?next=1"


def test_request_for_an_unknown_host_gets_no_response(deployment: Deployment) -> None:
    with pytest.raises(http.client.RemoteDisconnected):
        deployment.get("/admin/login/", Host="evil.example.org")


def test_a_forged_forwarding_header_changes_nothing(deployment: Deployment) -> None:
    forged = {
        "X-Forwarded-Proto": "http",
        "X-Forwarded-Host": "evil.example.org",
        "X-Forwarded-For": "203.0.113.9",
    }
    assert deployment.get("/admin/login/", **forged).status == 200
    log = deployment.folder / "web.log"
    # It is written after the response.
    wait_for(
        lambda: '127.0.0.1 "GET /admin/login/' in log.read_text(),
        PATIENCE_SECONDS,
        "the request's line",
    )
    assert "203.0.113.9" not in log.read_text()


def test_tls_1_2_and_1_3_are_supported(deployment: Deployment) -> None:
    assert deployment.tls_version(ssl.TLSVersion.TLSv1_2) == "TLSv1.2"
    assert deployment.tls_version(ssl.TLSVersion.TLSv1_3) == "TLSv1.3"


def test_static_files_come_from_nginx(deployment: Deployment) -> None:
    reply = deployment.get("/static/admin/css/base.css")
    assert reply.status == 200
    assert reply.headers["Content-Type"].startswith("text/css")
    assert reply.headers.get_all("X-Content-Type-Options") == ["nosniff"]
    assert reply.headers.get_all("Strict-Transport-Security")
    log = (deployment.folder / "web.log").read_text()
    assert "/static/admin/css/base.css" not in log


def test_referenced_static_files_are_cached_indefinitely(deployment: Deployment) -> None:
    page = deployment.get("/login/").body.decode()
    (name,) = re.findall(r'href="(/static/distcron_app/distcron\.[0-9a-f]{12}\.css)"', page)
    kept = deployment.get(name)
    assert kept.status == 200
    assert kept.headers.get_all("Cache-Control") == ["public, max-age=31536000, immutable"]
    assert kept.headers.get_all("X-Content-Type-Options") == ["nosniff"]
    plain = deployment.get("/static/distcron_app/distcron.css")
    assert plain.headers.get_all("Cache-Control") == ["max-age=3600"]


def test_api_responses_are_not_compressed(deployment: Deployment) -> None:
    asked = {"Accept-Encoding": "gzip"}
    assert deployment.get("/login/", **asked).headers["Content-Encoding"] == "gzip"
    answer = deployment.get("/cron/api/schedules", **asked)
    assert (answer.status, answer.headers["Content-Type"]) == (401, "application/json")
    assert answer.headers["Content-Encoding"] is None


def test_login_is_rate_limited_and_the_page_stays_available(
    deployment: Deployment,
) -> None:
    statuses = [deployment.post("/admin/login/") for _ in range(12)]
    assert statuses[0] == 403  # no CSRF token
    assert 429 in statuses
    assert deployment.get("/admin/login/").status == 200


def test_logging_continues_in_a_new_file_after_daily_rotation(deployment: Deployment) -> None:
    folder = deployment.folder
    text = (ROOT / "deploy" / "logrotate" / "distcron").read_text()
    for there, here in (
        ("/var/log/distcron/*.log", f"{folder}/web.log"),
        ("/run/supervisord.pid", f"{folder}/supervisord.pid"),
    ):
        assert there in text
        text = text.replace(there, here)
    (folder / "logrotate.conf").write_text(text)
    deployment.get("/login/?before")
    wait_for(
        lambda: "?before" in (folder / "web.log").read_text(),
        PATIENCE_SECONDS,
        "the request's line",
    )
    command = [LOGROTATE, "--force", "--state", f"{folder}/rotated", f"{folder}/logrotate.conf"]
    subprocess.run(command, check=True)
    assert "?before" in (folder / "web.log.1").read_text()

    def continues() -> bool:
        deployment.get("/login/?after")
        log = folder / "web.log"
        return log.exists() and "?after" in log.read_text()

    wait_for(continues, PATIENCE_SECONDS, "a line in the new file")


@pytest.mark.usefixtures("running_node")
def test_killed_node_restarts_with_a_new_id(deployment: Deployment) -> None:
    before = deployment.active_node()
    assert before is not None
    os.kill(before[1], signal.SIGKILL)

    def is_back() -> bool:
        now = deployment.active_node()
        return now is not None and now[0] != before[0]

    wait_for(is_back, PATIENCE_SECONDS, "the node to be back")


def test_a_stop_lets_a_running_job_finish(deployment: Deployment) -> None:
    deployment.manage("shell", "-c", ADD_REPORT)
    state = "SELECT state FROM distcron_run WHERE schedule_name = 'report'"
    started = f"{state} AND started_at IS NOT NULL"
    wait_for(lambda: deployment.query(started), PATIENCE_SECONDS, "the run to start")
    node = deployment.active_node()
    assert node is not None
    assert "stopped" in deployment.supervisorctl("stop", "distcron-scheduler")
    assert deployment.query(state) == [("succeeded",)]
    left = deployment.query(f"SELECT id, state FROM distcron_node WHERE pid = {node[1]}")
    assert left == [(node[0], "left")]
    log = (deployment.folder / "supervisord.log").read_text()
    assert "stopped: distcron-scheduler (exit status 0)" in log
    events = [json.loads(line) for line in _json_lines(deployment.folder / "scheduler.log")]
    assert [event["event"] for event in events][-1] == "left"


def test_url_prefix_leaves_the_rest_of_the_site_unchanged(tmp_path: Path) -> None:
    host = Deployment(tmp_path, "", prefix="/ops")
    try:
        host.start_behind_another_site()
        assert host.get("/login/", tls=False).body == b"the other login"
        assert host.get("/static/x.css", tls=False).body == b"the other site"
        assert host.get("/ops", tls=False).headers["Location"].endswith("/ops/")
        # Nothing listens there yet. It only matters that nginx tries to connect.
        assert host.get("/ops/login/", tls=False).status == 502
        (tmp_path / "static").mkdir()
        (tmp_path / "static" / "x.css").write_text("ours")
        assert host.get("/ops/static/x.css", tls=False).body == b"ours"
    finally:
        host.stop()


def test_redis_keeps_locks_with_the_shipped_file() -> None:
    shipped = ROOT / "deploy" / "redis" / "distcron.conf"
    with redis_server("--include", str(shipped)) as server, server.client() as client:
        found = client.config_get("appendonly", "appendfsync", "maxmemory-policy")
    assert found == {
        "appendonly": "yes",
        "appendfsync": "everysec",
        "maxmemory-policy": "noeviction",
    }


def test_postgresql_accepts_the_shipped_configuration() -> None:
    text = (ROOT / "deploy" / "postgresql" / "distcron.conf").read_text()
    names = re.findall(r"^(\w+) = ", text, re.MULTILINE)
    with postgres_cluster(text) as server, server.connect() as connection:
        rows = connection.execute("SELECT name, applied, error FROM pg_file_settings").fetchall()
    assert [row for row in rows if row[2]] == []
    # The first max_connections is that of initdb.
    assert {name for name, applied, _error in rows if applied} >= set(names)
    assert "max_connections" in names


def _json_lines(path: Path) -> list[str]:
    return [line for line in path.read_text().splitlines() if line.startswith("{")]


def _processes_naming(folder: str) -> list[str]:
    """Return processes whose command or environment names the deployment's folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            facts = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
            if folder.encode() in facts and int(process.name) != os.getpid():
                found.append(facts.decode(errors="replace"))
    return found
