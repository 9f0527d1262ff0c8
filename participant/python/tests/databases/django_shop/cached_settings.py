"""Adds the query cache that the variable QUERY_CACHE names."""

import os

from .settings import *  # noqa: F403

INSTALLED_APPS = [__package__, os.environ["QUERY_CACHE"]]
CACHALOT_USE_UNSUPPORTED_DATABASE = True
CACHEOPS = {"django_shop.*": {"ops": "all", "timeout": 600}}
CACHEOPS_REDIS = os.environ["REDIS_URL"]
