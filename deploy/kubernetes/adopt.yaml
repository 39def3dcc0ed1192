# The values of an installation that Helm adopted from a plain manifest. Pass this file to each of its upgrades.
secrets:
  existingSecret: ticketing
  monitoring: false
tls:
  existingSecret: ticketing-peers
  clients: false
http:
  enabled: false
