# `buf lint proto` from the root of the repository. Nothing is excluded.
version: v2
modules:
  - path: .
lint:
  use:
    - STANDARD
    - COMMENTS
breaking:
  use:
    - FILE
