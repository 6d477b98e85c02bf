"""The output of a run as numbered lines."""

import pytest

from distcron_app.workers.output import output_lines
from distcron_app.workers.output.capture import OutputBuffer


def numbers(found: output_lines.OutputPage) -> list[int]:
    return [line.number for line in found.lines]


def texts(found: output_lines.OutputPage) -> list[str]:
    return [line.text for line in found.lines]


def test_follower_gets_each_line_once_despite_truncation():
    """Line numbers are stable even if the middle is truncated between two polls."""
    buffer, seen, written, last = OutputBuffer(2000), {}, 0, 0
    while written < 3000:
        for _ in range(37):
            written += 1
            buffer.write(f"line {written}\n")
        for line in output_lines.read(buffer.text(), since=last).lines:
            seen[line.number] = line.text
        last = max(seen)
    assert len(buffer.text()) < 2100
    assert seen == {number: f"line {number}" for number in range(1, written + 1)}


def test_follower_sees_where_unread_lines_were_truncated():
    buffer = OutputBuffer(200)
    for number in range(1, 21):
        buffer.write(f"line {number}\n")
    last = output_lines.read(buffer.text()).last
    for number in range(21, 200):
        buffer.write(f"line {number}\n")
    lines = output_lines.read(buffer.text(), since=last).lines
    assert lines[0].number == last == 20
    assert f"bytes cut, line {lines[1].number} follows" in lines[0].text
    assert lines[1].text == f"line {lines[1].number}"


def test_a_line_that_grows_is_read_again():
    assert texts(output_lines.read("one\ntw", since=1)) == ["one", "tw"]
    assert texts(output_lines.read("one\ntwo\n", since=2)) == ["two"]


def test_only_the_newest_lines_are_read_and_the_others_by_number():
    text = "".join(f"line {number}\n" for number in range(1, 100_001))
    newest = output_lines.read(text)
    assert (newest.total, len(newest.lines), newest.earlier) == (100_000, 2000, 98_001)
    before = output_lines.read(text, before=newest.earlier)
    assert (before.lines[0].number, before.lines[-1].number) == (96_001, 98_000)
    assert output_lines.read(text, before=2001).earlier is None


def test_a_level_shows_whole_records():
    text = (
        "starting\nINFO shop: 3 left\nERROR shop: no answer\nTraceback (most recent call last):\n"
        "  File x\nOSError\nINFO shop: again\n"
    )
    found = output_lines.read(text, level="warning")
    assert numbers(found) == [3, 4, 5, 6]
    assert [line.level for line in found.lines[:3]] == ["error"] * 3
    assert numbers(output_lines.read(text, find="SHOP: ")) == [2, 3, 7]
    assert numbers(output_lines.read(text, level="info", find="again")) == [7]


def test_a_line_of_a_megabyte_is_shown_in_part():
    (line,) = output_lines.read("x" * 1_000_000).lines
    assert (len(line.text), line.hidden) == (5000, 995_000)
    assert output_lines.read("").lines == []


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("\r 10%\r100%\ndone\n", ["100%", "done"]),
        ("10%\r20%\r", ["20%"]),
        ("one \r\ntwo\r\r\n", ["one ", "two"]),
        ("[    ] backup\r[ \x1b[32mok\x1b[0m ]", ["[ ok ] backup"]),
        ("loading\r       \rdone", ["done"]),
        ("loading\r       \r", [""]),
        ("loading\rdone\x1b[K", ["done"]),
        ("loading\x1b[2K\rdone", ["done"]),
        ("\n\r0\x1b[A\n\r1\x1b[A\n\r2\x1b[A\r2\n", ["", "2"]),
        ("\n\n\r0\x1b[A\x1b[A\n\n\r1\x1b[A\x1b[A", ["", "", "1"]),
        pytest.param("\r 10%" * 2000 + "\r100%", ["100%"], id="beyond the length limit"),
    ],
)
def test_redrawn_line_shows_its_last_state(written, shown):
    assert texts(output_lines.read(written)) == shown
