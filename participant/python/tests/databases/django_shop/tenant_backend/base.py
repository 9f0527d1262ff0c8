from django_tenants.postgresql_backend import base  # type: ignore[import-untyped]

from covenant_sql.django import CovenantMixin


class DatabaseWrapper(CovenantMixin, base.DatabaseWrapper):  # type: ignore[misc]
    pass
