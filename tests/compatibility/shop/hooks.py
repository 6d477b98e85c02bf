"""Job middleware and signal receivers, with the arguments that the manual gives."""

from distcron_app import signals

EVENTS = []


def function_middleware(get_result):
    def middleware(attempt):
        EVENTS.append(("before", attempt.arguments))
        return get_result(attempt)

    return middleware


class ClassMiddleware:
    def __init__(self, get_result):
        self.get_result = get_result

    def __call__(self, attempt):
        result = self.get_result(attempt)
        EVENTS.append(("after", result.state, result.exception is not None))
        return result


def finished(run_id, schedule_id, state, reason, late, **kwargs):
    EVENTS.append(("finished", run_id, state))


def lost(run_id, schedule_id, node_id, **kwargs):
    EVENTS.append(("lost", run_id))


def dead(node_id, **kwargs):
    EVENTS.append(("dead", node_id))


def paused(schedule_id, reason, until, **kwargs):
    EVENTS.append(("paused", schedule_id))


RECEIVERS = {
    signals.run_finished: finished,
    signals.run_lost: lost,
    signals.node_dead: dead,
    signals.schedule_paused: paused,
}
