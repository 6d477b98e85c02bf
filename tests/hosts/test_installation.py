"""The wheel in a new project, with no optional package installed."""

from tests.hosts.environments import Environment

MINIMAL = Environment("minimal")

JOBS = """
    import distcron_app

    @distcron_app.job
    def locate():
        print("hello")
        return distcron_app.__file__
"""


def test_node_runs_a_job_from_the_installed_wheel(make_host):
    host = make_host(MINIMAL, jobs=JOBS)
    host.create_schedules(locate="shop.locate")
    node = host.start_node()

    (run,) = host.wait_for_runs("locate")

    assert (run["state"], run["output"]) == ("succeeded", "hello\n")
    assert run["result"].startswith(str(host.python.parents[1]))
    assert node.stop() == 0
