#!/bin/sh
# Counts requests on the volume, one byte each.
printf . >>/data/visits
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$(stat -c %s /data/visits)"
