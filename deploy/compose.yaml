# A coordinator and two ledgers with mutual TLS. First put their credentials in ./tls: see "Run with Docker Compose" in docs/operating/bank.md.
name: covenant

x-covenant: &covenant
  image: covenant:0.2.0
  # The coordinator's service builds the image for all. Do not pull it: an image of this name in a registry is not ours.
  pull_policy: never
  # A server calls abort() when an fsync fails. The kernel does not deliver SIGABRT to process 1, so without an init
  # the server would end with a fault instead.
  init: true
  # A coordinator that is down leaves branches in doubt, and they hold money until it is back.
  restart: unless-stopped
  # A coordinator ends at the latest 5 s after its drain (sessions.drain_ms, 10 s); a ledger needs 10 s at most.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [covenant]
  healthcheck:
    # /readyz needs no credentials. The image has bash and no curl.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/$$PROBE_PORT && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/... 200' <&3
    interval: 5s
    timeout: 3s
    retries: 3
    # A start replays the log; failures do not count until this has passed.
    start_period: 60s

# Mount the whole directory. With a mount of one file, the container would not see a renewed certificate.
x-credentials: &credentials
  type: bind
  target: /tls
  read_only: true
  bind: { create_host_path: false }

services:
  coordinator:
    <<: *covenant
    # Only one service may build a tag: builds that export the same one at once fail.
    build:
      context: ..
      dockerfile: deploy/Containerfile
    command: ["serve", "--name", "c1", "--data-dir", "/data/c1", "--listen", "0.0.0.0:7400", "--default-metrics-listen", "0.0.0.0:7401"]
    environment: { COVENANT_TLS_DIR: /tls, PROBE_PORT: "7401" }
    volumes:
      - { type: volume, source: coordinator, target: /data }
      - { <<: *credentials, source: ./tls/coordinator-c1 }
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7401:7401"]

  ledger-a:
    <<: *covenant
    depends_on: [coordinator]
    command:
      - ledger
      - --name=ledger-a
      - --data-dir=/data/ledger-a
      - --coordinator=https://coordinator:7400
      - --listen=0.0.0.0:7410
      - --metrics-listen=0.0.0.0:7421
      - --open=alice=500000:THB
    environment: { COVENANT_TLS_DIR: /tls, PROBE_PORT: "7421" }
    volumes:
      - { type: volume, source: ledger-a, target: /data }
      - { <<: *credentials, source: ./tls/participant-ledger-a }
    ports: ["127.0.0.1:7410:7410", "127.0.0.1:7421:7421"]

  ledger-b:
    <<: *covenant
    depends_on: [coordinator]
    command:
      - ledger
      - --name=ledger-b
      - --data-dir=/data/ledger-b
      - --coordinator=https://coordinator:7400
      - --listen=0.0.0.0:7410
      - --metrics-listen=0.0.0.0:7421
      - --open=bob=0:THB
    environment: { COVENANT_TLS_DIR: /tls, PROBE_PORT: "7421" }
    volumes:
      - { type: volume, source: ledger-b, target: /data }
      - { <<: *credentials, source: ./tls/participant-ledger-b }
    ports: ["127.0.0.1:7411:7410", "127.0.0.1:7422:7421"]

networks:
  covenant: {}

# Each process has its own volume, because a log has only one writer. The volumes must be on a disk.
volumes:
  coordinator: {}
  ledger-a: {}
  ledger-b: {}
