apiVersion: v2
name: keyval
description: A replicated in-memory key-value store that speaks the Redis protocol
type: application
version: 0.8.0
appVersion: "0.8.0"
keywords: [redis, valkey, key-value, database]
annotations:
  licenses: Apache-2.0
