import socket

from distcron_app.workers.ipc import EventSender, FrameReader


def test_direct_send_does_not_overtake_queued_events():
    node, worker = socket.socketpair()
    with node, node.makefile("rb") as stream:
        with worker:
            sender = EventSender(worker)
            sender.put(["checkpoint", 1, "last"])
            sender.send(["ended", 1])
        frames = list(FrameReader().feed(stream.read()))
    assert frames == [[["checkpoint", 1, "last"], ["ended", 1]]]
