# A node and a Python worker. Access to tasks and status needs a token, which the node generates at its first start. See
# docs/guides/containers.md.
name: taskd

x-container: &container
  image: localhost/taskd:0.7.0
  pull_policy: never
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node:
    <<: *container
    # Used only if the image has not been loaded or built yet.
    build:
      context: ../..
      dockerfile: etc/container/Containerfile
    environment:
      TASKD_HTTP__NAMES: '["node"]'
    ports: ["127.0.0.1:10680:10680"]
    volumes:
      - data:/var/lib/taskd
      - worker-token:/var/lib/taskd-worker
    healthcheck:
      test: [CMD, taskd-ready]
      interval: 5s
      timeout: 5s
      start_period: 60s
    stop_grace_period: 15s

  worker:
    <<: *container
    command: [taskd-worker, run, "shop:app"]
    # Reaps the subprocesses that tasks leave behind.
    init: true
    working_dir: /app
    environment:
      TASKD_URL: http://node:10680
      TASKD_BEARER_FILE: /var/lib/taskd-worker/token
    volumes:
      - ./app:/app:ro,z
      - worker-token:/var/lib/taskd-worker:ro
    depends_on:
      node:
        condition: service_healthy
    # The image's health check applies only to a node.
    healthcheck:
      disable: true
    # Running tasks have 25 seconds to finish.
    stop_grace_period: 30s

volumes:
  data:
  worker-token:
