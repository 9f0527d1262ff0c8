"""Starts Django in the process that imports this module."""

import os

import django

os.environ["DJANGO_SETTINGS_MODULE"] = f"{__package__}.{'cached_settings' if 'QUERY_CACHE' in os.environ else 'settings'}"
django.setup()
