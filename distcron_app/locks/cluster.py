"""Redis Cluster support for django-redis cache aliases."""

import itertools
import threading
from typing import Any

from django_redis.pool import ConnectionFactory
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import NoPermissionError, RedisClusterException
from redis.retry import Retry

from distcron_app.platforms import after_fork

__all__ = ["ClusterConnectionFactory"]

_clusters: dict[str, RedisCluster] = {}
_mutex = threading.Lock()


class ClusterConnectionFactory(ConnectionFactory):  # type: ignore[misc]
    """The ``CONNECTION_FACTORY`` for an alias whose ``LOCATION`` is a Redis Cluster node.

    ``OPTIONS["CLUSTER_NODES"]`` may list fallback nodes as (host, port). The alias's connection
    limits apply. The client retries nothing, because the lock backend retries safely by owner
    token. Shards that hold no lock keys may be down.
    """

    @property
    def timeouts(self) -> tuple[float | None, float | None]:
        """Return the socket and connect timeouts in seconds, or None for an unset one."""
        params = {**self.make_connection_params(""), **self.pool_cls_kwargs}
        return params.get("socket_timeout"), params.get("socket_connect_timeout")

    def connect(self, url: str) -> RedisCluster:
        """Return this process's client for ``url``, shared by its threads.

        The first call fetches the slot map, and blocks for up to one connect timeout per node.
        Raise RedisClusterException if no node responds, and NoPermissionError if an ACL forbids it.
        """
        with _mutex:
            if url not in _clusters:
                _clusters[url] = self._create_client(url)
            return _clusters[url]

    def disconnect(self, connection: RedisCluster) -> None:
        """Close the connections to all nodes."""
        connection.disconnect_connection_pools()  # type: ignore[no-untyped-call]

    def _create_client(self, url: str) -> RedisCluster:
        params: dict[str, Any] = {**self.make_connection_params(url), **self.pool_cls_kwargs}
        # RedisCluster does not accept parser_class, and retry is set below.
        del params["parser_class"]
        params.pop("retry", None)
        nodes = list(itertools.starmap(ClusterNode, self.options.get("CLUSTER_NODES", ())))
        try:
            return RedisCluster(
                startup_nodes=nodes,
                require_full_coverage=False,
                retry=Retry(NoBackoff(), 0),
                **params,
            )
        except RedisClusterException as error:
            # Expose a permission error. redis-py reports every rejection of CLUSTER SLOTS as
            # "Cluster mode is not enabled".
            rejection = error.__cause__ and error.__cause__.__context__
            if isinstance(rejection, NoPermissionError):
                raise rejection from None
            raise


def _reset_after_fork() -> None:
    # The child must not use its parent's sockets, or a mutex that another thread was holding.
    global _mutex
    _mutex = threading.Lock()
    _clusters.clear()


after_fork(_reset_after_fork)
