"""Lets one `atomic` block of Django cover several databases.

Give each alias the ENGINE `covenant_sql.django.postgresql` or `covenant_sql.django.mysql`, and add the setting
`COVENANT = {"COORDINATOR": "http://127.0.0.1:7400"}`.
"""

from ._backend import CovenantMixin
from ._middleware import Middleware
from ._settings import covenant

__all__ = ["CovenantMixin", "Middleware", "covenant"]
