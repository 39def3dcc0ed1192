# Values that match cluster.yaml, the manifest that preceded the chart. See "Adopt an installation from cluster.yaml" in README.md.
secrets:
  existingSecret: ticketing
  monitoring: false
tls:
  existingSecret: ticketing-peers
  clients: false
http:
  enabled: false
