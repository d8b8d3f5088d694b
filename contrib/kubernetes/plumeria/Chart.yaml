apiVersion: v2
name: plumeria
description: A replicated, caching lock service
type: application
version: 0.3.0
appVersion: "0.3.0"
# From 1.28 on, a label of each pod has the number in its name.
kubeVersion: ">=1.28.0-0"
home: https://example.org/plumeria
keywords: [locks, semaphores, leader-election]
