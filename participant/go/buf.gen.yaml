# `go generate` runs this. go.mod pins both plugins.
version: v2
inputs:
  - directory: ../../proto
    # Only what the library and its users call.
    paths:
      - ../../proto/covenant/v1/action.proto
      - ../../proto/covenant/v1/database.proto
      - ../../proto/covenant/v1/definition.proto
      - ../../proto/covenant/v1/event.proto
      - ../../proto/covenant/v1/history.proto
      - ../../proto/covenant/v1/lock.proto
      - ../../proto/covenant/v1/saga.proto
      - ../../proto/covenant/v1/transaction.proto
      - ../../proto/covenant/v1/types.proto
plugins:
  - local: [go, tool, protoc-gen-go]
    out: .
    opt: &options
      - module=covenant.example/covenant.git/participant/go
      - Mcovenant/v1/database.proto=covenant.example/covenant.git/participant/go/internal/wire;wire
      - Mcovenant/v1/lock.proto=covenant.example/covenant.git/participant/go/internal/wire;wire
  - local: [go, tool, protoc-gen-go-grpc]
    out: .
    opt: *options
