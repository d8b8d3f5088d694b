# A cluster for development, without encryption and authentication. Its data ends with the container.
#
#   docker compose -f contrib/container/compose.yaml up --wait
#
# The endpoint is 127.0.0.1:7101 on the host, and plumeria:7101 in other containers.
services:
  plumeria:
    image: plumeria-dev
    pull_policy: build
    build:
      context: ../..
      dockerfile: contrib/container/Containerfile
      target: dev
    ports:
      # Without the address, other hosts could connect, too.
      - "127.0.0.1:${PLUMERIA_PORT:-7101}:7101"
      - "127.0.0.1:${PLUMERIA_WEB_PORT:-7180}:7180"
