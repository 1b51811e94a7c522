// Searches the logs of an instance, a service or a stack, and follows them across restarts, replacements and lost connections.
import type { MessageInitShape } from '@bufbuild/protobuf';
import {
  InstanceService,
  type LogCursor,
  LogMark,
  LogStream,
  type StreamLogsRequest,
  type StreamLogsRequestSchema,
  type StreamLogsResponse,
} from '$proto/instance_pb';
import { plainText } from '../model/ansi';
import { millis } from '../model/format';
import { wire } from '../model/period';
import { delay, messageOf, repeat, stream } from './rpc.svelte';

export const KEPT_LINES = 5000;
const SEARCHED_LINES = 2000;
/** After a longer pause, the view is loaded again, because the backlog could be far more than it keeps. */
const RESUMED_WITHIN = 60_000;
const decoder = new TextDecoder();

type Request = MessageInitShape<typeof StreamLogsRequestSchema>;

export interface LogLine {
  at: number;
  instance: string;
  /** With its escape sequences. */
  text: string;
  isError: boolean;
}

/** The latest time of a container's lines, and the number of lines since the first with that time. */
type Counts = Map<string, { at: number; lines: number }>;

export class LogReader {
  lines = $state.raw<LogLine[]>([]);
  /** Why lines are missing. */
  #losses = $state<string[]>([]);
  /** Why lines are delayed, by instance. The empty key is for the connection. */
  #outages = $state<Record<string, string>>({});
  problems = $derived([...new Set([...Object.values(this.#outages), ...this.#losses])].filter(Boolean));
  isSearching = $state(true);
  /** Earlier lines of the range were omitted. */
  isPartial = $state(false);
  #received: LogLine[] = [];
  /** A stream that does not resume from cursors repeats lines, which are recognized by counting. */
  #shown: Counts = new Map();
  #counted: Counts = new Map();
  #revision = 0n;
  #cursors = new Map<string, LogCursor>();
  #pausedAt = Infinity;

  constructor(
    readonly source: StreamLogsRequest['source'],
    readonly pattern: string,
    readonly bounds: Pick<Request, 'since' | 'until'>,
  ) {}

  /** Reads the latest lines of the range, including those of removed containers. */
  async search(signal: AbortSignal): Promise<void> {
    // Each keystroke replaces the reader.
    if (this.pattern) await delay(300);
    const failure = await this.#read({ ...this.bounds, all: true, tail: SEARCHED_LINES }, signal);
    if (failure) this.#losses.push(failure);
    this.isPartial = this.#received.length >= SEARCHED_LINES;
    this.#publish();
    this.isSearching = false;
  }

  /** Continues after the search. Returns the function that stops reading. */
  follow(tail: number): () => void {
    const read = async (signal: AbortSignal): Promise<void> => {
      if (Date.now() - this.#pausedAt > RESUMED_WITHIN) {
        [this.lines, this.#received, this.#losses, this.#revision] = [[], [], [], 0n];
        this.#shown.clear();
        await this.search(signal);
        if (signal.aborted) return;
      }
      this.#pausedAt = Infinity;
      const since = this.isPartial ? wire(this.lines[0]?.at ?? 0) : undefined;
      const resume = { revision: this.#revision, cursors: [...this.#cursors.values()] };
      this.#outages[''] = await this.#read({ follow: true, since, tail, resume }, signal);
    };
    const stops = [repeat(3000, read), repeat(200, async () => this.#publish())];
    return () => {
      this.#pausedAt = Math.min(this.#pausedAt, Date.now());
      stops.forEach((stop) => stop());
    };
  }

  /** Returns why the stream has failed, if it has. */
  async #read(request: Request, signal: AbortSignal): Promise<string> {
    const { source, pattern } = this;
    let isFirst = true;
    try {
      for await (const entry of stream(InstanceService.method.streamLogs, { ...request, source, pattern }, signal)) {
        if (signal.aborted) break;
        if (isFirst) {
          // Searches send no progress.
          if (!entry.progress) this.#revision = 0n;
          if (!this.#revision) this.#counted.clear();
          this.#cursors.clear();
          [this.#outages, isFirst] = [{}, false];
        }
        this.#track(entry);
        if (entry.at && !entry.error) this.#add(entry, millis(entry.at));
      }
    } catch (error) {
      if (!signal.aborted) return messageOf(error);
    }
    return '';
  }

  #track(entry: StreamLogsResponse): void {
    const { progress, position, mark, error, instanceId, instanceName, serviceName, nodeName } = entry;
    this.#revision = progress?.revision ?? this.#revision;
    progress?.cursors.forEach((added) => this.#cursors.set(added.instanceId, added));
    const cursor = this.#cursors.get(instanceId);
    if (cursor && position) cursor.position = position;
    if (mark === LogMark.END) this.#cursors.delete(instanceId);
    if (this.#outages[instanceId]) this.#outages[instanceId] = '';
    if (mark === LogMark.INTERRUPTED) this.#outages[instanceId] = `Waiting for ${nodeName}: ${error}`;
    else if (mark === LogMark.NO_LOG) this.#losses.push(`The logging driver of ${serviceName} keeps no log.`);
    else if (error) this.#losses.push(`${instanceName || nodeName}: ${error}`);
  }

  #add(entry: StreamLogsResponse, at: number): void {
    const key = `${entry.instanceId} ${entry.attempt}`;
    const [before, shown] = [this.#counted.get(key), this.#shown.get(key)];
    const count = before && at <= before.at ? { at: before.at, lines: before.lines + 1 } : { at, lines: 1 };
    this.#counted.set(key, count);
    if (shown && (count.at - shown.at || count.lines - shown.lines) <= 0) return;
    this.#shown.set(key, count);
    this.#received.push({
      at,
      instance: entry.instanceName,
      text: decoder.decode(entry.line),
      isError: entry.stream === LogStream.STDERR,
    });
  }

  #publish(): void {
    if (this.#received.length === 0) return;
    this.isPartial ||= this.lines.length + this.#received.length > KEPT_LINES;
    this.lines = [...this.lines, ...this.#received.splice(0)].sort((a, b) => a.at - b.at).slice(-KEPT_LINES);
  }
}

/** Returns the end of the previous attempt's log, or else of the current one, or why there is neither. */
export async function lastLines(id: string, signal: AbortSignal): Promise<string> {
  let problem = '';
  for (const previous of [true, false]) {
    const lines = [];
    problem = 'The container wrote no output.';
    try {
      for await (const { line, error } of stream(
        InstanceService.method.streamLogs,
        { source: { case: 'instance', value: id }, previous, tail: 12 },
        signal,
      )) {
        if (error) problem = error;
        else lines.push(plainText(decoder.decode(line)));
      }
    } catch (error) {
      problem = messageOf(error);
    }
    if (lines.length > 0) return lines.join('\n');
  }
  return problem;
}
