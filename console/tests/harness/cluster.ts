// Real masters and agents as child processes. The agents share this machine's Docker daemon.
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, openSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';
import { expect } from '@playwright/test';

export const run = promisify(execFile);
const BINARIES = resolve(process.env.SKEIN_BINARIES ?? join(import.meta.dirname, '../../../target/debug'));

export const eventually = (check: () => Promise<unknown>): Promise<void> =>
  expect(check).toPass({ timeout: 120_000, intervals: [500] });

async function freeAddress(): Promise<string> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  await once(server.close(), 'close');
  return `127.0.0.1:${port}`;
}

export interface ClusterOptions {
  masters?: number;
  nodes?: number;
  plaintext?: boolean;
}

export class Cluster {
  readonly directory = join(tmpdir(), `skein-console-${randomInt(2 ** 32).toString(36)}`);
  /** The API address of each master. */
  readonly addresses: string[] = [];
  /** Agents keep secrets only on tmpfs, which /run is not in a container. */
  readonly #secrets = join('/dev/shm', basename(this.directory));
  readonly #subnet = `127.${randomInt(1, 250)}.${randomInt(250)}`;
  readonly #environment: NodeJS.ProcessEnv = {
    ...process.env,
    SKEIN_CONTEXTS: this.path('contexts'),
    SKEIN_WAIT_MONITOR: '0s',
  };
  readonly #processes = new Map<string, ChildProcess>();
  readonly #stopping = new AbortController();
  /** Aborted when the cluster stops. */
  readonly signal = this.#stopping.signal;
  #links?: AsyncIterator<string>;
  #id = '';

  async start({ masters = 1, nodes = 1, plaintext = false }: ClusterOptions): Promise<void> {
    mkdirSync(this.directory, { mode: 0o700 });
    const names = Array.from({ length: masters }, (_, index) => `m${index + 1}`);
    const peers = names.map((_, index) => `${this.#subnet}.${101 + index}:7171`);
    await run(join(BINARIES, 'skein-master'), ['new-key', this.path('key')]);
    for (const [index, name] of names.entries()) {
      this.addresses.push(await freeAddress());
      this.spawn(name, 'skein-master', [
        'run',
        `--name=${name}`,
        `--data-dir=${this.path(name)}`,
        `--api-address=${this.addresses[index]}`,
        `--cluster-address=${peers[index]}`,
        `--initial-masters=${names.map((name, index) => `${name}=${peers[index]}`).join()}`,
        '--network-mode=host-ports',
        '--autoscale-period=2s',
        '--election-timeout=2s',
        '--node-down-after=60s',
        '--upgrade-delay=0s',
        ...(plaintext ? [] : [`--cluster-key-file=${this.path('key')}`, `--socket=${this.path(`${name}.sock`)}`]),
      ]);
    }
    if (!plaintext) {
      this.#environment.SKEIN_MASTERS = `unix:${this.path('m1.sock')}`;
      await eventually(async () => this.skein('login', await this.invite('anna', 'admin')));
    }
    this.#environment.SKEIN_MASTERS = this.addresses.join();
    await eventually(async () => {
      this.#id = (await this.json<{ clusterId: string }>('cluster status')).clusterId;
      expect(this.#id).toBeTruthy();
    });
    for (let node = 1; node <= nodes; node++) {
      const address = this.nodeAddress(node);
      await this.addNode(
        `n${node}`,
        `--advertise-address=${address}`,
        `--ingress-address=${address}`,
        '--dns-address=off',
        `--label=zone=${'abc'[(node - 1) % 3]}`,
      );
    }
  }

  async addNode(name: string, ...flags: string[]): Promise<void> {
    const { token } = await this.json<{ token: string }>('cluster join-token node --uses 1');
    await this.join(name, `${token}@${this.addresses.join()}`, ...flags);
  }

  async join(name: string, token: string, ...flags: string[]): Promise<void> {
    this.spawn(name, 'skein-agent', [
      'run',
      `--name=${name}`,
      `--data-dir=${this.path(name)}`,
      `--join=${token}`,
      `--secrets-dir=${join(this.#secrets, name)}`,
      '--proxy-threads=1',
      ...flags,
    ]);
    await this.shows(`node inspect ${name} -o json`, /LIVENESS_READY/);
  }

  nodeAddress(node: number): string {
    return `${this.#subnet}.${node}`;
  }

  path(name: string): string {
    return join(this.directory, name);
  }

  write(name: string, content: string): string {
    writeFileSync(this.path(name), content);
    return this.path(name);
  }

  spawn(name: string, binary: string, args: string[], stdout?: 'pipe'): ChildProcess {
    const log = openSync(this.path(`${name}.log`), 'a');
    const child = spawn(resolve(BINARIES, binary), args, {
      env: this.#environment,
      stdio: ['ignore', stdout ?? log, log],
    });
    this.#processes.set(name, child);
    return child;
  }

  async kill(name: string): Promise<void> {
    const child = this.#processes.get(name);
    if (child?.kill('SIGKILL')) await once(child, 'exit');
  }

  restart(name: string): void {
    const [binary = '', ...args] = this.#processes.get(name)?.spawnargs ?? [];
    this.spawn(name, binary, args);
  }

  /** Runs a shell command as the admin, in the cluster's directory. `args` are appended unchanged. */
  async shell(command: string, ...args: string[]): Promise<string> {
    const env = { ...this.#environment, PATH: `${BINARIES}:${process.env.PATH}` };
    return (
      await run('sh', ['-c', `${command} "$@"`, 'sh', ...args], { env, cwd: this.directory, maxBuffer: 1 << 26 })
    ).stdout.trim();
  }

  skein(command: string, ...args: string[]): Promise<string> {
    return this.shell(`skein ${command}`, ...args);
  }

  async json<T>(command: string): Promise<T> {
    return JSON.parse(await this.skein(`${command} -o json`)) as T;
  }

  /** Waits until the output of a `skein` command matches. */
  shows(command: string, pattern: RegExp): Promise<void> {
    return eventually(async () => expect(await this.skein(command)).toMatch(pattern));
  }

  async deploy(stack: string, compose: object, ...flags: string[]): Promise<void> {
    await this.skein(`apply --name ${stack} -f`, this.write(`${stack}.yaml`, JSON.stringify(compose)), ...flags);
  }

  /** Creates a user, and returns the invitation. */
  async invite(name: string, role: string): Promise<string> {
    return /skl_\S+/.exec(await this.skein(`user add ${name} --role ${role}`))?.[0] ?? '';
  }

  /** Stores a self-signed certificate as a secret. */
  async certificate(secret: string, host: string): Promise<void> {
    const pem = await this.shell(
      `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=${host} -addext subjectAltName=DNS:${host} -keyout -`,
    );
    await this.skein(`secret set ${secret}`, this.write(secret, `${pem}\n`));
  }

  /** Returns the next link of `skein console`, which prints it once the previous one is used. */
  async link(): Promise<string> {
    if (!this.#links) {
      const { stdout } = this.spawn('console', 'skein', ['console', '--no-open', '--port=0'], 'pipe');
      if (stdout) this.#links = createInterface(stdout)[Symbol.asyncIterator]();
    }
    const next = await this.#links?.next();
    if (!next || next.done) throw new Error('skein console has exited');
    return next.value;
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    await Promise.all([...this.#processes.keys()].map((name) => this.kill(name)));
    const own = `--quiet --filter label=io.skein.cluster=${this.#id}`;
    if (this.#processes.has('n1'))
      await this.shell(
        `docker ps --all ${own} | xargs -r docker rm --force --volumes; docker volume ls ${own} | xargs -r docker volume rm`,
      );
    rmSync(this.#secrets, { recursive: true, force: true });
    rmSync(this.directory, { recursive: true });
  }
}
