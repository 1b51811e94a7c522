// Reads the google.rpc details of an error, whose messages are not among Skein's .proto files.
import { BinaryReader, WireType } from '@bufbuild/protobuf/wire';
import { ConnectError } from '@connectrpc/connect';

function field(message: Uint8Array, wanted: number): Uint8Array[] {
  const reader = new BinaryReader(message);
  const values = [];
  while (reader.pos < reader.len) {
    const [number, type] = reader.tag();
    if (number === wanted && type === WireType.LengthDelimited) values.push(reader.bytes());
    else reader.skip(type);
  }
  return values;
}

const text = (message: Uint8Array, number: number): string => new TextDecoder().decode(field(message, number)[0]);

function details(error: unknown, type: string): Uint8Array[] {
  return ConnectError.from(error).details.flatMap((detail) =>
    'type' in detail && detail.type === `google.rpc.${type}` ? [detail.value] : [],
  );
}

/** Returns the field and the description of each violation. */
export function violationsOf(error: unknown): [string, string][] {
  return details(error, 'BadRequest')
    .flatMap((detail) => field(detail, 1))
    .map((violation) => [text(violation, 1), text(violation, 2)]);
}

/** Returns the type of a failed precondition, such as STALE_PLAN. Masters use the reason if there is no other type. */
export function preconditionOf(error: unknown): string | undefined {
  const [violation] = details(error, 'PreconditionFailure').flatMap((detail) => field(detail, 1));
  return violation && text(violation, 1);
}
