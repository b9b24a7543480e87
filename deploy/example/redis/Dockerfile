# `build` fills root/ with Redis and its libraries.
FROM busybox
COPY root /
EXPOSE 6379
CMD ["/bin/redis-server"]
