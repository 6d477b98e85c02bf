"""A host's release directories behind a ``current`` link, with jobs that record their release."""

import json
import shutil

JOBS = """
    import json, os, pathlib, time
    from distcron_app import job
    from shop.eager import NUMBER

    DATA = pathlib.Path(os.environ["TMPDIR"])

    def record(kind, ctx, **details):
        at = int(ctx.scheduled_at.timestamp())
        effect = dict(kind=kind, key=ctx.schedule_key, at=at, release=NUMBER, **details)
        with open(DATA / "effects", "a") as file:
            file.write(json.dumps(effect) + "\\n")

    @job
    def tick(ctx):
        record("tick", ctx)

    @job
    def hold(ctx, seconds: float = 900, obeys: bool = True):
        record("begin", ctx, pid=os.getpid())
        end = time.monotonic() + seconds
        while time.monotonic() < end and not (DATA / f"finish-{ctx.schedule_key}").exists():
            if obeys:
                ctx.check()
            time.sleep(0.05)
        from shop import lazy

        print("done")
        record("end", ctx, lazy=lazy.NUMBER)
"""


class Releases:
    """Each release is a copy of the host's own project, with its number in two modules."""

    def __init__(self, host):
        self.host, self.current, self.number = host, host.path / "current", 0
        host.env.update(HOME=str(host.path), TMPDIR=str(host.path))
        host.write("shop/jobs.py", JOBS)
        host.write("shop/eager.py", "NUMBER = 0")
        host.write("effects", "")

    def path(self, number):
        return self.host.path / "releases" / str(number)

    def deploy(self, settings=""):
        self.number += 1
        path = self.path(self.number)
        for name in ("mysite", "shop"):
            ignore = shutil.ignore_patterns("__pycache__")
            shutil.copytree(self.host.path / name, path / name, ignore=ignore)
        shutil.copy(self.host.path / "manage.py", path)
        for name in ("eager", "lazy"):
            (path / f"shop/{name}.py").write_text(f"NUMBER = {self.number}")
        self.host.append(path / "mysite/settings.py", settings)
        (self.host.path / "next").symlink_to(path)
        (self.host.path / "next").replace(self.current)
        return path

    def spawn(self, *options, python=None, script=None):
        """Start a parent as a process manager does, in the directory that the link points to."""
        command = (python or self.host.python, script or self.current / "manage.py")
        flags = ("runscheduler", "--hot-restart", "--log=json", *options)
        return self.host.spawn("env", "-C", self.current, *command, *flags)

    def start(self, *options, **command):
        parent = self.spawn(*options, **command)
        self.host.wait_for(lambda: parent.events("started") or not parent.is_running, "the node")
        assert parent.is_running, parent.output
        return parent

    def restart(self, *options, code=0, script="manage.py"):
        command = (self.host.python, script, "schedulerctl", "restart", "--json", "--timeout=150")
        result = self.host.run(*command, *options, check=False)
        logs = [process.output[-3000:] for process in self.host.processes]
        assert result.returncode == code, "\n".join([result.stderr, *logs])
        return json.loads(result.stdout)["nodes"]

    def effects(self, kind, key=None):
        lines = (self.host.path / "effects").read_text().split("\n")[:-1]
        found = [each for each in map(json.loads, lines) if each["kind"] == kind]
        return [each for each in found if key in (None, each["key"])]

    def begin(self, key, **fields):
        """Start a job that runs until ``finish()``, and return its first effect."""
        self.host.create_schedules(**{key: {"job": "shop.hold", **fields}})
        return self.host.wait_for(lambda: self.effects("begin", key), f"{key} to begin")[0]

    def finish(self, key):
        self.host.write(f"finish-{key}", "")
        (run,) = self.host.wait_for_runs(key)
        assert (run["state"], run["output"]) == ("succeeded", "done\n")
        return self.effects("end", key)[0]

    def running_release(self):
        """Return the number of the release that a new run gets."""
        key = f"tick{len(self.effects('tick'))}"
        self.host.create_schedules(**{key: "shop.tick"})
        self.host.wait_for_runs(key)
        return self.effects("tick", key)[0]["release"]
