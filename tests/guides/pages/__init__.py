"""The test of each guide. It must run or skip every step, in the page's order."""

from collections.abc import Callable

from guide import Guide

from . import backup, cluster, elsewhere, emqx, getting_started, mosquitto, postgresql, product, service

TESTS: dict[str, Callable[[Guide], None]] = {
    "backup": backup.follow,
    "build-a-product": product.on_a_node,
    "build-a-product-on-a-cluster": product.on_a_cluster,
    "cluster": cluster.set_up,
    "cluster-failures": cluster.failures,
    "cluster-operations": cluster.operations,
    "cluster-scaling": cluster.scaling,
    "cluster-with-data": cluster.deploy_with_data,
    "cluster-without-data": cluster.deploy_without_data,
    "device-recipes": postgresql.device_recipes,
    "embedding": elsewhere.embedding,
    "getting-started": getting_started.follow,
    "home-assistant": elsewhere.home_assistant,
    "install": elsewhere.install,
    "kubernetes": elsewhere.kubernetes,
    "migrate-from-emqx": emqx.follow,
    "migrate-from-mosquitto": mosquitto.follow,
    "operations": service.operations,
    "postgresql": postgresql.follow,
    "restore-online": backup.restore_online,
    "storage": service.storage,
    "two-tenants-tls": elsewhere.two_tenants_tls,
    "upgrade": service.upgrade,
}
