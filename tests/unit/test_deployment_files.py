"""The files in deploy/ and nginx/ are consistent with each other and with the settings."""

import re
import runpy
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from distcron_app.checks.doctor.shutdown import (
    evaluate_service,
    supervisor_services,
    systemd_service,
)
from distcron_app.conf import Config, consistency_errors
from distcron_app.conf.defaults import CANCEL_GRACE_SECONDS
from distcron_app.management.commands.runscheduler import Command
from distcron_app.queries.findings import OK
from project.static_files import HashedFiles

ROOT = Path(__file__).resolve().parent.parent.parent
DEPLOY = ROOT / "deploy"
KUBERNETES = DEPLOY / "kubernetes"
DEFAULTS = Config()
# With the default settings a node has ended by then, whatever its jobs do.
NODE_SECONDS = DEFAULTS.long_drain_seconds + CANCEL_GRACE_SECONDS
GUNICORN: dict[str, Any] = runpy.run_path(str(ROOT / "project" / "gunicorn.conf.py"))
COMPOSE: dict[str, Any] = yaml.safe_load((DEPLOY / "docker" / "compose.yaml").read_text())
IS_ALIVE = "find /tmp/alive -mmin -1 | grep -q ."


def unit(name: str) -> str:
    return (DEPLOY / "systemd" / name).read_text()


def value(text: str, name: str) -> str:
    """Return the value of ``name=…`` in a unit file, or of ``name …;`` in an nginx file."""
    found = re.search(rf"^{name}[= ](.*?);?$", text, re.MULTILINE)
    assert found, name
    return found[1]


def manifests() -> Iterator[dict[str, Any]]:
    for name in yaml.safe_load((KUBERNETES / "kustomization.yaml").read_text())["resources"]:
        yield from yaml.safe_load_all((KUBERNETES / name).read_text())


def pod(name: str) -> dict[str, Any]:
    """Return the pod's specification of a Deployment or Job."""
    (found,) = (
        each
        for each in manifests()
        if each["metadata"]["name"] == name and "template" in each["spec"]
    )
    specification: dict[str, Any] = found["spec"]["template"]["spec"]
    return specification


# --- shutdown waits for running jobs ----------------------------------------------------


def test_supervisor_waits_for_the_drain() -> None:
    (service,) = supervisor_services((DEPLOY / "supervisor" / "distcron.conf").read_text())
    assert evaluate_service(service, DEFAULTS.drain_seconds).level == OK


def test_systemd_waits_for_the_drain() -> None:
    service = systemd_service("node", [unit("distcron-scheduler@.service")])
    assert service is not None
    assert evaluate_service(service, DEFAULTS.drain_seconds).level == OK


def test_compose_waits_for_the_drain() -> None:
    grace = COMPOSE["services"]["scheduler"]["stop_grace_period"]
    assert int(grace.removesuffix("s")) > NODE_SECONDS


def test_kubernetes_waits_for_the_drain() -> None:
    scheduler = pod("distcron-scheduler")
    (container,) = scheduler["containers"]
    assert scheduler["terminationGracePeriodSeconds"] > DEFAULTS.long_drain_seconds + 15
    assert container["livenessProbe"]["terminationGracePeriodSeconds"] < 60


def test_a_stop_of_the_web_server_waits_for_its_requests() -> None:
    graceful = GUNICORN["graceful_timeout"]
    assert int(value(unit("distcron-web.service"), "TimeoutStopSec")) > graceful
    grace = COMPOSE["services"]["web"]["stop_grace_period"]
    assert int(grace.removesuffix("s")) > graceful
    web = pod("distcron-web")
    before = int(web["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][1])
    assert web["terminationGracePeriodSeconds"] > before + graceful


def test_systemd_keeps_a_service_running_when_a_worker_runs_out_of_memory():
    for name in ("distcron-scheduler@.service", "distcron-web.service"):
        assert value(unit(name), "OOMPolicy") == "continue"


def test_kubernetes_limits_logins_on_the_ingress_host_at_the_nginx_rate():
    by_kind = {each["kind"]: each for each in manifests()}
    ingress, middleware = by_kind["Ingress"]["spec"], by_kind["Middleware"]
    (route,) = by_kind["IngressRoute"]["spec"]["routes"]
    assert f"Host(`{ingress['rules'][0]['host']}`)" in route["match"]
    assert by_kind["IngressRoute"]["spec"]["tls"]["secretName"] == ingress["tls"][0]["secretName"]
    assert route["middlewares"] == [middleware["metadata"]]
    assert route["services"][0]["name"] == by_kind["Service"]["metadata"]["name"]
    limit = middleware["spec"]["rateLimit"]
    assert limit["period"] == "1m"
    assert f"rate={limit['average']}r/m" in (ROOT / "nginx" / "http.conf").read_text()


def test_gunicorn_restarts_a_frozen_worker_before_nginx_gives_up() -> None:
    proxy = (ROOT / "nginx" / "proxy.conf").read_text()
    assert int(value(proxy, "proxy_read_timeout").removesuffix("s")) > GUNICORN["timeout"]


def test_static_files_have_their_plain_names_until_they_are_collected(tmp_path: Path) -> None:
    files = HashedFiles(location=tmp_path, base_url="/static/")
    assert files.url("distcron_app/theme.js") == "/static/distcron_app/theme.js"
    files.hashed_files = {"distcron_app/theme.js": "distcron_app/theme.0123456789ab.js"}
    assert files.url("distcron_app/theme.js") == "/static/distcron_app/theme.0123456789ab.js"


def test_the_web_server_has_the_same_stop_timeout_everywhere() -> None:
    supervisor = (DEPLOY / "supervisor" / "distcron.conf").read_text()
    web_wait, _node_wait = re.findall(r"^stopwaitsecs=(.*)$", supervisor, re.MULTILINE)
    web = unit("distcron-web.service")
    assert COMPOSE["services"]["web"]["stop_grace_period"] == f"{web_wait}s"
    assert pod("distcron-web")["terminationGracePeriodSeconds"] == int(web_wait)
    assert value(web, "TimeoutStopSec") == web_wait


# --- a hung node is restarted, a disconnected one is not ------------------------------------


def test_the_watchdog_leaves_a_node_more_time_than_its_lease() -> None:
    seconds = int(value(unit("distcron-scheduler@.service"), "WatchdogSec"))
    assert seconds > DEFAULTS.node_lease_seconds


def test_each_probe_checks_the_file_that_the_node_touches() -> None:
    scheduler = COMPOSE["services"]["scheduler"]
    assert scheduler["environment"]["DISTCRON_ALIVE_FILE"] == "/tmp/alive"
    assert scheduler["healthcheck"]["test"][-1] == IS_ALIVE
    (container,) = pod("distcron-scheduler")["containers"]
    for probe in ("startupProbe", "livenessProbe"):
        assert container[probe]["exec"]["command"][-1] == IS_ALIVE
    assert "DISTCRON_ALIVE_FILE=/tmp/alive\n" in (KUBERNETES / "config.env").read_text()


# --- commands, variables and numbers ---------------------------------------------------------


@pytest.mark.parametrize(
    "command",
    [
        shlex.split(value(unit("distcron-scheduler@.service"), "ExecStart"))[1:],
        COMPOSE["services"]["scheduler"]["command"][1:],
        pod("distcron-scheduler")["containers"][0]["args"][1:],
    ],
)
def test_the_node_of_each_file_understands_its_options(command: list[str]) -> None:
    assert (Path(command[0]).name, command[1]) == ("manage.py", "runscheduler")
    assert Command().create_parser(*command[:2]).parse_args(command[2:]).log == "json"


def test_the_open_file_limit_is_the_same_everywhere():
    assert variable("supervisor/limits.conf", "minfds") == "65535"
    assert value((ROOT / "nginx" / "main.conf").read_text(), "worker_rlimit_nofile") == "65535"
    for name in ("distcron-scheduler@.service", "distcron-web.service"):
        assert value(unit(name), "LimitNOFILE") == "65535"
    for name in ("scheduler", "web", "nginx"):
        assert COMPOSE["services"][name]["ulimits"] == {"nofile": 65535}
    assert "ulimit -Sn 65535;" in variable("docker/Dockerfile", "ENTRYPOINT")


def test_each_variable_of_an_environment_file_is_read() -> None:
    read = "".join(
        (ROOT / name).read_text()
        for name in (
            "project/settings.py",
            "distcron_app/scheduler/liveness/systemd.py",
            "deploy/docker/compose.yaml",
        )
    )
    files = [*DEPLOY.rglob("*.env"), *DEPLOY.rglob("*.env.example")]
    named = {
        name
        for path in files
        for name in re.findall(r"^#? ?([A-Z_]+)=", path.read_text(), re.MULTILINE)
    }
    assert len(files) == 4 and "DJANGO_SECRET_KEY" in named
    # Compose itself reads COMPOSE_PROFILES.
    assert {name for name in named if name not in read} <= {"COMPOSE_PROFILES"}


def test_postgresql_has_connections_for_the_nodes_that_its_file_names() -> None:
    node = 3 + DEFAULTS.slots + 4  # A host with four cores has four slots for tasks.
    server = int(GUNICORN["workers"]) * int(GUNICORN["threads"])
    text = (DEPLOY / "postgresql" / "distcron.conf").read_text()
    assert f"Five nodes and two web servers: {5 * node + 2 * server}." in text
    assert int(value(text, "max_connections").removeprefix("= ")) > 5 * node + 2 * server


def test_nginx_finds_the_web_server_of_compose() -> None:
    mounts = COMPOSE["services"]["nginx"]["volumes"]
    assert "./upstream.conf:/etc/nginx/distcron/upstream.conf:ro" in mounts
    usual = (ROOT / "nginx" / "upstream.conf").read_text().partition("\n")[2]
    text = (DEPLOY / "docker" / "upstream.conf").read_text().partition("\n")[2]
    assert text == usual.replace("127.0.0.1:8000", "web:8000")


def variable(path: str, name: str) -> str:
    return value((DEPLOY / path).read_text(), name)


def test_compose_allows_prometheus() -> None:
    config = yaml.safe_load((DEPLOY / "prometheus" / "prometheus.yml").read_text())
    (job,) = config["scrape_configs"]
    host, _colon, port = job["static_configs"][0]["targets"][0].partition(":")
    assert (host in COMPOSE["services"], f":{port}") == (True, ":8000")
    assert host in variable("docker/.env.example", "DJANGO_ALLOWED_HOSTS").split(",")
    (secret,) = COMPOSE["services"]["prometheus"]["secrets"]
    assert job["authorization"]["credentials_file"] == f"/run/secrets/{secret}"
    token = variable("docker/.env.example", COMPOSE["secrets"][secret]["environment"])
    assert list(consistency_errors(Config(metrics_token=token))) == []


def test_kubernetes_allows_prometheus() -> None:
    folder = KUBERNETES / "monitoring"
    scrape = yaml.safe_load((folder / "scrape.yaml").read_text())["spec"]
    host, _colon, port = scrape["staticConfigs"][0]["targets"][0].partition(":")
    (service,) = (each for each in manifests() if each["kind"] == "Service")
    assert host == f"{service['metadata']['name']}.distcron.svc"
    assert int(port) == service["spec"]["ports"][0]["port"]
    assert host in variable("kubernetes/config.env", "DJANGO_ALLOWED_HOSTS").split(",")
    selected = yaml.safe_load((folder / "network.yaml").read_text())["spec"]["podSelector"]
    assert selected["matchLabels"].items() <= service["spec"]["selector"].items()
    token = variable("kubernetes/secret.env.example", "DISTCRON_METRICS_TOKEN")
    assert list(consistency_errors(Config(metrics_token=token))) == []


def test_compose_builds_the_image_for_each_service_that_has_it() -> None:
    services = COMPOSE["services"].values()
    assert {"build" in each for each in services if each["image"].startswith("distcron:")} == {True}


def test_pods_run_without_root_or_capabilities() -> None:
    for name in ("distcron-migrate", "distcron-scheduler", "distcron-web"):
        specification = pod(name)
        assert specification["securityContext"]["runAsNonRoot"] is True
        assert specification["automountServiceAccountToken"] is False
        (container,) = specification["containers"]
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }


def test_kubernetes_selectors_match_their_pods() -> None:
    labels = [
        each["spec"]["template"]["metadata"]["labels"]
        for each in manifests()
        if "template" in each["spec"]
    ]
    selectors = [
        selector.get("matchLabels", selector)
        for each in manifests()
        for selector in (each["spec"].get("selector") or each["spec"].get("podSelector"),)
        if selector
    ]
    assert len(selectors) == 6
    for selector in selectors:
        assert any(selector.items() <= each.items() for each in labels), selector
