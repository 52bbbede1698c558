# Alerts for Prometheus. The first rule forwards the alerts of Evenkeel (docs/reference/alerts.md). The others detect problems of single peers.
groups:
  - name: evenkeel
    rules:
      - alert: EvenkeelAlert
        expr: |
          max by (condition, level, pool, region) (evenkeel_alerts) > 0
          unless max by (condition, level, pool, region) (evenkeel_alerts_silenced) > 0
        labels:
          severity: '{{ $labels.level }}'
        annotations:
          summary: '{{ $labels.condition }} {{ $labels.pool }} {{ $labels.region }}'
          description: 'For details, run `evenkeel alerts` against any peer.'

      - alert: EvenkeelPeerGone
        expr: up{job="evenkeel"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Peer {{ $labels.instance }} does not respond to Prometheus.'

      - alert: EvenkeelPeerNotReady
        expr: evenkeel_ready == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Peer {{ $labels.instance }} is not ready for traffic.'

      - alert: EvenkeelPartGivenUp
        expr: evenkeel_child_given_up == 1
        labels:
          severity: critical
        annotations:
          summary: 'Component {{ $labels.child }} of peer {{ $labels.instance }} failed too often and is not restarted anymore. Restart the peer.'

      - alert: EvenkeelCatalogBehind
        expr: evenkeel_catalog_behind == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Peer {{ $labels.instance }} cannot apply the newest revision of the catalog.'

  # Metrics for a HorizontalPodAutoscaler: see deploy/kubernetes/hpa.yaml.
  - name: evenkeel-scaling
    interval: 10s
    rules:
      - record: evenkeel:pool_connections:sum
        expr: sum by (pool) (evenkeel_pool_in_flight)
      - record: evenkeel:pool_requests:rate1m
        expr: sum by (pool) (rate(evenkeel_node_requests_total[1m]))
