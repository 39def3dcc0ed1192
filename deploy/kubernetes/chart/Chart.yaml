apiVersion: v2
name: ticketing
description: A lock service with leases and fencing tokens, replicated with Raft
version: 0.6.0
appVersion: 0.6.0
# Earlier versions ignore `ordinals` and `minDomains`. The suffix admits vendors' versions, such as 1.33.1-gke.100.
kubeVersion: ">=1.27.0-0"
