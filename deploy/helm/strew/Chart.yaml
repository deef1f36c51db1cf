apiVersion: v2
name: strew
description: Spreads large files from one machine to thousands, peer to peer
type: application
version: 0.4.0-dev
appVersion: 0.4.0-dev
kubeVersion: ">=1.27.0-0"
