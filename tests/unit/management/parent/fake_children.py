"""A parent whose clock, children and system calls belong to the test."""

import os
import signal
from types import SimpleNamespace

from distcron_app.conf import Config
from distcron_app.management.parent.children import describe_sleep
from distcron_app.management.parent.loop import Parent
from distcron_app.management.parent.plan import Plan
from distcron_app.platforms.origin import Invocation
from tests.clock import ManualClock


class FakeChild:
    """A node or a server. Set ``code`` to let it exit, and ``fields`` to let it report."""

    def __init__(self, command, stdin=None, stderr=None):
        self.input = stdin and stdin.read()
        self.command, self.stderr, self.messages = command, stderr, []
        self.environment = command.environment
        self.process = SimpleNamespace(pid=None)
        self.code, self.pipe, self.fields, self.signals = None, None, {}, []

    @property
    def has_died_of_hangup(self):
        return self.code == 128 + signal.SIGHUP

    def send(self, signum):
        self.signals.append(signal.Signals(signum).name)

    def tell(self, **fields):
        self.messages.append(fields)

    def send_if_handled(self, signum):
        return False

    def stop(self):
        self.send(signal.SIGTERM)

    def kill_group(self):
        self.code = 128 + signal.SIGKILL

    def report(self):
        return dict(self.fields)

    def take_pipe(self):
        return self.pipe

    def clean_up(self):
        return True

    def close(self):
        pass


class FakeSources:
    has_changed = False

    def reset(self):
        pass

    def report_change(self):
        has_changed, self.has_changed = self.has_changed, False
        return has_changed

    def report_failure(self, code):
        pass


class FakeLog(list):
    def __call__(self, level, event, **fields):
        self.append((event, fields))

    def describe(self, event, **fields):
        return event


class Family:
    """``nodes`` and ``servers`` have every child that the parent has started, oldest first."""

    def __init__(self, *, server=True, reloads=False, drain_seconds=None, **plan):
        self.clock, self.sources = ManualClock(), FakeSources() if reloads else None
        self.nodes, self.servers, self.events = [], [], FakeLog()
        self.has_terminal, self.spawn_error = False, None
        system = SimpleNamespace(
            Node=lambda command, **options: self._spawn(self.nodes, command, **options),
            Server=lambda command: self._spawn(self.servers, command),
            reap=_wait_for_real_children,
            is_under_nohup=lambda: False,
            has_terminal=lambda: self.has_terminal,
        )
        config = Config(drain_seconds=drain_seconds)
        plan = Plan(
            node=plan.pop("node", Invocation(["node"], {})),
            server=Invocation(["server"], {}) if server else None,
            log=self.events,
            drain_seconds=config.long_drain_seconds,
            short_drain_seconds=config.short_drain_seconds,
            **plan,
        )
        self.parent = Parent(plan, self.sources, system=system, clock=self.clock)
        self.after(0)

    @property
    def node(self):
        return self.nodes[-1]

    @property
    def server(self):
        return self.servers[-1]

    def after(self, seconds):
        """Take a step after this time. Return the command's exit code, or None if it goes on."""
        self.clock.seconds += seconds
        return None if self.parent.step() else self.parent.exit_code()

    def send(self, name):
        self.parent.handlers()[name](signal.Signals[name], None)
        return self.after(0)

    def exit(self, child, code):
        child.code = code
        return self.after(0)

    def report(self, **fields):
        self.node.fields.update(fields)
        self.after(0)

    def fall_asleep(self, pipe_path, seconds=3600):
        os.mkfifo(pipe_path)
        self.node.pipe = os.open(pipe_path, os.O_RDWR)
        sleep = describe_sleep("sleeper", seconds, str(pipe_path), self.clock)
        self.node.fields.update(ready=True, sleep=sleep)
        return self.exit(self.node, 0)

    def logged(self, event):
        return [fields for name, fields in self.events if name == event]

    def _spawn(self, children, command, **options):
        if self.spawn_error:
            raise self.spawn_error
        children.append(FakeChild(command, **options))
        return children[-1]


def _wait_for_real_children(children):
    for child in children:
        if not isinstance(child, FakeChild):
            child.process.wait()
