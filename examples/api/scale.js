// A long-lived client that keeps calling and watching when a master fails.
//
//   node scale.js MASTERS SERVICE
//
// Scales SERVICE to each replica count on standard input, and prints its replica count after every change by any client.
// Exits at the end of the input. MASTERS are the API addresses of all masters: 10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070.
// SKEIN_CA is a file that contains the output of `skein cluster ca`, SKEIN_TOKEN comes from `skein token create`, and
// PROTO_DIR contains skein/v1/*.proto.

const { randomUUID } = require("node:crypto");
const fs = require("node:fs");
const readline = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const { SKEIN_CA, SKEIN_TOKEN, PROTO_DIR = "/usr/share/skein/proto" } = process.env;
// Long enough for keepalive to close a dead connection, and for the retry on another master.
const CALL_TIMEOUT_MS = 30_000;

function connect(masters) {
  const definition = loader.loadSync("skein/v1/service.proto", { includeDirs: [PROTO_DIR] });
  const { ServiceService } = grpc.loadPackageDefinition(definition).skein.v1;
  const token = grpc.credentials.createFromMetadataGenerator((_, done) => {
    const metadata = new grpc.Metadata();
    metadata.set("authorization", `Bearer ${SKEIN_TOKEN}`);
    done(null, metadata);
  });
  const tls = grpc.credentials.createSsl(fs.readFileSync(SKEIN_CA));
  return new ServiceService(`ipv4:${masters}`, grpc.credentials.combineChannelCredentials(tls, token), {
    "grpc.service_config": fs.readFileSync(`${__dirname}/service-config.json`, "utf8"),
    // Every master has this name in its certificate.
    "grpc.ssl_target_name_override": "api.skein",
    // A master that loses power does not close its connections. Only an unacknowledged ping reveals it.
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.keepalive_permit_without_calls": 1,
  });
}

function show({ spec }) {
  console.log(`${spec.name} ${spec.replicated?.replicas ?? 0}`);
}

// Shows each change once. A watch that closes is resumed after the last revision, on any master.
async function watch(services, service) {
  let afterRevision = 0;
  for (;;) {
    try {
      for await (const { snapshot, synced, changes, bookmark } of services.watchServices({ service, afterRevision })) {
        if (snapshot) show(snapshot);
        for (const change of changes?.changes ?? []) show(change.service);
        afterRevision = (synced ?? changes ?? bookmark)?.revision ?? afterRevision;
      }
    } catch (error) {
      if (error.code === grpc.status.OUT_OF_RANGE) afterRevision = 0;
      else if (![grpc.status.UNAVAILABLE, grpc.status.ABORTED].includes(error.code)) throw error;
      console.error(`the watch closed: ${error.details}`);
    }
    await setTimeout(500);
  }
}

async function scale(services, service) {
  const scaleService = promisify(services.scaleService).bind(services);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    // Anything else would be sent as 0, which stops the service.
    if (!/^\d{1,9}$/.test(line.trim())) throw new Error(`"${line}" is not a replica count`);
    // The service config retries the call with the same request ID, so it takes effect only once.
    const request = { service, replicas: Number(line), requestId: randomUUID() };
    await scaleService(request, { deadline: Date.now() + CALL_TIMEOUT_MS });
  }
}

async function main(masters, service) {
  if (!service || !SKEIN_CA) throw new Error("usage: SKEIN_CA=FILE SKEIN_TOKEN=TOKEN node scale.js MASTERS SERVICE");
  const services = connect(masters);
  await Promise.race([watch(services, service), scale(services, service)]);
}

main(...process.argv.slice(2)).then(
  () => process.exit(0),
  (error) => {
    console.error(error.message);
    process.exit(1);
  },
);
