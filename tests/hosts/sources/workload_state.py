"""Work that is right under cron, but relies on having a new process."""

import atexit
import datetime
import logging
import os
import sys
import warnings
from pathlib import Path

from django.conf import settings
from loguru import logger

from distcron_app import job

LOADED_AT = datetime.datetime.now(datetime.UTC)
logger.configure(handlers=[{"sink": sys.stderr, "format": "{level} | {message}"}])


class Intercept(logging.Handler):
    def emit(self, record):
        logger.log(record.levelname, record.getMessage())


logging.getLogger("intercepted").addHandler(Intercept())


@job(name="shop.crawl")
def crawl():
    import scrapy
    from scrapy.crawler import CrawlerProcess

    class Prices(scrapy.Spider):
        name = "prices"
        start_urls = (f"{settings.SUPPLIER}/prices",)

        def parse(self, response):
            print(response.body)

    logging.disable(logging.INFO)  # its statistics differ in each run
    process = CrawlerProcess({"TELNETCONSOLE_ENABLED": False})
    process.crawl(Prices)
    process.start()


@job(name="shop.loguru_lines")
def loguru_lines():
    logger.info("début")
    print("between")
    logging.getLogger("intercepted").warning("from a library")
    warnings.warn("shown once in a process", stacklevel=1)


@job(name="shop.pid_file")
def pid_file():
    with open("job.pid", "x") as file:
        file.write(str(os.getpid()))
    atexit.register(os.remove, "job.pid")
    atexit.register(print, "removing the PID file")


@job(name="shop.pyplot_chart")
def pyplot_chart():
    from matplotlib import pyplot

    pyplot.plot([1, 3, 2])
    pyplot.savefig("out/pyplot_chart/prices.png", dpi=20)
    return len(pyplot.gca().lines)


@job(name="shop.rotating_log")
def rotating_log():
    for number in range(20):
        logging.getLogger("ledger").info("entry %d", number)


@job(name="shop.import_date")
def import_date():
    """Return whether the module was imported after the previous run."""
    previous = Path("import_date.stamp")
    is_current = not previous.exists() or previous.stat().st_mtime < LOADED_AT.timestamp()
    previous.touch()
    return is_current
