apiVersion: v2
name: strew
description: Spreads large files from one machine to thousands, peer to peer
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
