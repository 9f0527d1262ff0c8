"""Makes FastAPI end a request's dependencies before its response, if one of them may still commit."""
