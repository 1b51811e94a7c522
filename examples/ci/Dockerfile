FROM busybox
RUN mkdir /site && echo Hello >/site/index.html
CMD ["httpd", "-f", "-p", "8080", "-h", "/site"]
