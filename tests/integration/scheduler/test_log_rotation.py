"""Real workers, and a log file that is rotated after they were forked."""

import contextlib
import logging
from logging.handlers import RotatingFileHandler

from distcron_app import job
from tests.code import Code
from tests.integration.scheduler.pools import limited_assignment, outcome_of


def test_workers_do_not_rotate_the_log_again(make_pool, monkeypatch, tmp_path):
    Code(monkeypatch)
    path, logger = tmp_path / "log", logging.getLogger("shop.rotated")
    job(name="shop.log")(lambda: logger.error("run"))
    path.write_text("x" * 100)
    with contextlib.closing(RotatingFileHandler(path, maxBytes=100, backupCount=1)) as handler:
        monkeypatch.setattr(logger, "handlers", [handler])
        pool = make_pool(processes=1)
        for run_id, own_process in enumerate([True, True, False]):
            pool.submit([limited_assignment(run_id, "shop.log", own_process=own_process)])
            assert outcome_of(pool, run_id).state == "succeeded"
    assert (path.read_text(), (tmp_path / "log.1").read_text()) == ("run\n" * 3, "x" * 100)
