# Makes Prometheus scrape the nodes that examples/network.sh starts.
# Usage: prometheus --config.file=examples/prometheus.yml
# To see the metrics, import examples/grafana.json into Grafana.
scrape_configs:
  - job_name: thrifty-p2p
    scrape_interval: 5s
    static_configs:
      - targets: ["127.0.0.1:9980", "127.0.0.1:9981", "127.0.0.1:9982"]
