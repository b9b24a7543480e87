#!/bin/sh
# Spends some CPU, then says which pod it is and which visit this was.
seq 100000 | sha256sum >/dev/null
if visit=$(wget -qO- "$COUNTER_URL"); then
    printf 'Content-Type: text/plain\r\n\r\nvisit %s, served by %s\n' "$visit" "$(hostname)"
else
    printf 'HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\n\r\nthe counter is down\n'
fi
