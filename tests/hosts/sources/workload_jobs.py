"""Work that people schedule. Each function leaves its effect in ``out/NAME`` or returns it.

Large libraries are imported on use, so that the project starts quickly.
"""

import asyncio
import io
import math
import multiprocessing
import shutil
import subprocess
import tempfile
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from easy_thumbnails.files import get_thumbnailer
from PIL import Image
from shop.models import Page, Product
from tqdm import tqdm

from distcron_app import job

URLS = [f"{settings.SUPPLIER}/{number}" for number in range(3)]


def save_page(client, url, text):
    page, _ = Page.objects.update_or_create(client=client, url=url, defaults={"text": text})
    page.refresh_from_db()
    return page.text


@job
def threaded_fetch():
    import requests

    def fetch(url):
        return save_page("requests", url, requests.get(url, timeout=60).text)

    with ThreadPoolExecutor(len(URLS)) as threads:
        return list(threads.map(fetch, URLS))


@job
async def async_fetch():
    import httpx

    async def fetch(url):
        return await asyncio.to_thread(save_page, "httpx", url, (await client.get(url)).text)

    async with httpx.AsyncClient(timeout=60) as client:
        return await asyncio.gather(*map(fetch, URLS))


@job(shared_loop=True)
async def shared_loop_fetch():
    import aiohttp

    async def fetch(url):
        async with session.get(url) as response:
            return await sync_to_async(save_page)("aiohttp", url, await response.text())

    async with aiohttp.ClientSession() as session:
        return await asyncio.gather(*map(fetch, URLS))


@job
def thumbnails():
    photo = io.BytesIO()
    Image.radial_gradient("L").save(photo, "PNG")
    thumbnailer = get_thumbnailer(photo, relative_name="photo.png")
    thumbnail = thumbnailer.generate_thumbnail({"size": (32, 32)})
    thumbnailer.save_thumbnail(thumbnail)
    return thumbnail.name


@job
def pandas_export():
    import pandas as pd

    frame = pd.DataFrame(Product.objects.values("name", "price"))
    workbook = io.BytesIO()
    frame.to_excel(workbook, index=False)
    pd.read_excel(workbook).to_csv("out/pandas_export/products.csv")
    print(frame.describe())


@job
def chart():
    from matplotlib.figure import Figure

    figure = Figure(figsize=(1, 1))
    axes = figure.add_subplot(xticks=[], yticks=[])
    axes.plot(list(Product.objects.values_list("price", flat=True)))
    figure.savefig("out/chart/prices.png")


@job
def pdf_report():
    from reportlab.pdfgen.canvas import Canvas

    canvas = Canvas("out/pdf_report/products.pdf", invariant=True)
    for row, product in enumerate(Product.objects.iterator()):
        canvas.drawString(50, 20 * row, product.name)
    canvas.save()


@job
def progress_bar():
    products = tqdm(Product.objects.all(), mininterval=0, bar_format="{l_bar}{bar}| {n}/{total}")
    return sum(product.price for product in products)


def score(pk):
    return math.factorial(Product.objects.get(pk=pk).price)


@job
def process_pool():
    products = list(Product.objects.values_list("pk", flat=True))
    connections.close_all()
    with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as processes:
        return list(processes.map(score, products))


@job
def archive():
    with tempfile.TemporaryDirectory() as directory:
        call_command("dumpdata", "shop.Product", output=f"{directory}/products.json")
        subprocess.run(["gzip", "-nv", "products.json"], cwd=directory, check=True)
        shutil.copy(f"{directory}/products.json.gz", "out/archive")
