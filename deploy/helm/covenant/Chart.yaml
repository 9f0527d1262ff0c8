apiVersion: v2
name: covenant
description: A coordinator that commits an application's own SQL in several databases, or in none of them.
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
