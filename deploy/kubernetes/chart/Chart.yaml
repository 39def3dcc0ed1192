apiVersion: v2
name: ticketing
description: A lock service with leases and fencing tokens, replicated with Raft
version: 0.1.5
appVersion: 0.1.5
