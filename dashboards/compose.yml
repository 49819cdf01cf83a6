# Prometheus and Grafana for the demo. Run these in two terminals, then open http://127.0.0.1:3000:
#
#   cargo xtask demo --serve -- --port 9464
#   docker compose -f dashboards/compose.yml up
#
# The demo listens only on loopback, so both services use the host network and bind to loopback too. On Docker Desktop,
# enable host networking first. Grafana allows anonymous viewers, so use this setup only for local evaluation.
name: idem-demo
services:
  prometheus:
    image: prom/prometheus:v3.5.0
    network_mode: host
    command:
      - --config.file=/etc/idem/compose/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    volumes:
      - ./:/etc/idem:ro
  grafana:
    image: grafana/grafana:12.1.0
    network_mode: host
    depends_on: [prometheus]
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/idem/grafana.json
    volumes:
      - ./compose/datasources.yml:/etc/grafana/provisioning/datasources/idem.yml:ro
      - ./compose/dashboards.yml:/etc/grafana/provisioning/dashboards/idem.yml:ro
      - ./grafana.json:/etc/idem/grafana.json:ro
