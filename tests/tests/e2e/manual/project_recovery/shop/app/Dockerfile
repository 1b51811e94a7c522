FROM skein-postgres:v1 AS client
USER 0
COPY busybox /out/bin/
# Only psql and its libraries, because debug builds send images slowly.
RUN PATH=$PATH:/out/bin \
    && for name in sh cat cp grep ls sleep touch; do busybox ln -s busybox /out/bin/$name; done \
    && cp "$(command -v psql)" /out/bin/ \
    && cp --parents $(LD_TRACE_LOADED_OBJECTS=1 psql | grep -o '/[^ ]*') /out/

FROM scratch
COPY --from=client /out /
ENV PGHOST=db PGUSER=postgres PGDATABASE=shop PGCONNECT_TIMEOUT=2
COPY page.sh /www/cgi-bin/index.cgi
COPY worker.sh release /
