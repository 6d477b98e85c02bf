"""Nodes whose connections to the database and to Redis can be broken separately."""

from urllib.parse import urlsplit

from tests.services.proxy import tcp_proxy


def proxied(stack, url):
    """Start a proxy in front of the server at ``url``; return it and the URL that uses it."""
    port = urlsplit(url).port
    proxy = stack.enter_context(tcp_proxy(port))
    return proxy, url.replace(f":{port}/", f":{proxy.port}/")


def start_proxied_node(cluster, stack, *options):
    """Return a node, its database proxy and its Redis proxy."""
    database, database_url = proxied(stack, cluster.env["DATABASE_URL"])
    redis, redis_url = proxied(stack, cluster.env["REDIS_URL"])
    node = cluster.start_node(*options, DATABASE_URL=database_url, REDIS_URL=redis_url)
    return node, database, redis
