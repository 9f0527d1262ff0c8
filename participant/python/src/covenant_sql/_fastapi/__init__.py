"""Makes FastAPI end a dependency before the response, if that dependency may still commit."""
