FROM scratch
# Debian's busybox-static, copied into this directory before the build.
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /www/web /www/counter && echo ok | tee /www/web/healthz /www/counter/healthz
COPY web.cgi /www/web/cgi-bin/index.cgi
COPY counter.cgi /www/counter/cgi-bin/index.cgi
COPY serve /bin/serve
EXPOSE 8080
USER 65534:65534
ENTRYPOINT ["/bin/serve"]
