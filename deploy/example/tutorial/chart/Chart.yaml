apiVersion: v2
name: visits
description: A web front end that autoscales, and a visit counter on a volume
version: 1.0.0
