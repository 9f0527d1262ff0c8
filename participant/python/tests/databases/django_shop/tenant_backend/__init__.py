"""The backend of django-tenants, combined as the guide says."""
