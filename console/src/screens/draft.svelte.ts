// The input of the Deploy screen. It survives navigation, but only in memory, because it may contain secrets.
import type { StackPlan, Upload } from '../actions/deploy';
import { quote, skein, sortedBy } from '../model/format';

class Draft {
  name = $state('compose.yaml');
  text = $state('');
  stack = $state('');
  variables = $state('');
  asSwarm = $state(false);
  /** The mounted paths that the user has allowed to start empty. */
  emptyDirectories = $state.raw<string[]>([]);
  prune = $state(false);
  message = $state('');
  rollbackOnFailure = $state(false);
  /** The deployment whose stored file is being edited. */
  origin = $state.raw<{ stack: string; number: bigint }>();
  attachments = $state<{ path: string; content: Uint8Array; overrides: boolean }[]>([]);

  /** Opens the Compose file with the shortest name in the editor, and attaches the other files. */
  async add(files: File[]): Promise<void> {
    let hasMain = false;
    for (const file of sortedBy(files, ({ name }) => name.length)) {
      const content = new Uint8Array(await file.arrayBuffer());
      const text = new TextDecoder().decode(content);
      const isCompose = /\.ya?ml$/.test(file.name) && (file.name === this.name || /^(services|include):/m.test(text));
      this.attachments = this.attachments.filter(({ path }) => path !== file.name);
      if (isCompose && !hasMain) [this.name, this.text, hasMain] = [file.name, text, true];
      else this.attachments.push({ path: file.name, content, overrides: isCompose });
    }
    if (hasMain) this.emptyDirectories = [];
    if (hasMain && this.origin) Object.assign(this, { origin: undefined, stack: '', prune: false });
  }

  setEmpty(path: string, isEmpty: boolean): void {
    const others = this.emptyDirectories.filter((other) => other !== path);
    this.emptyDirectories = isEmpty ? [...others, path] : others;
  }

  upload(): Upload {
    return {
      files: Object.fromEntries([
        ...this.attachments.map(({ path, content }) => [path, content]),
        [this.name, new TextEncoder().encode(this.text)],
      ]),
      composeFiles: [this.name, ...this.attachments.filter(({ overrides }) => overrides).map(({ path }) => path)],
      stack: this.stack.trim(),
      preferProject: !this.asSwarm,
      emptyDirectories: this.emptyDirectories,
      variables: Object.fromEntries(
        [...this.variables.matchAll(/^\s*([A-Za-z_]\w*)=(.*)$/gm)].map(([, name, value]) => [name, value]),
      ),
    };
  }

  command({ stack, isProject }: StackPlan): string {
    const { variables, composeFiles } = this.upload();
    const environment = Object.entries(variables)
      .map(([name, value]) => `${name}=${quote(value)} `)
      .join('');
    const files = composeFiles.flatMap((file) => [isProject ? '-f' : '-c', file]);
    const options = [
      ...(this.prune ? [isProject ? '--remove-orphans' : '--prune'] : []),
      ...(this.rollbackOnFailure ? ['--rollback-on-failure'] : []),
      // `skein compose up` takes no message.
      ...(this.message && !isProject ? [`--message=${this.message}`] : []),
    ];
    return (
      environment +
      (isProject
        ? skein('compose', '-p', stack, ...files, 'up', '-d', ...options)
        : skein('stack', 'deploy', ...files, ...options, stack))
    );
  }

  clear(): void {
    Object.assign(this, { name: 'compose.yaml', text: '', stack: '', variables: '', attachments: [] });
    this.emptyDirectories = [];
    Object.assign(this, { asSwarm: false, prune: false, message: '', rollbackOnFailure: false, origin: undefined });
  }
}

export const draft = new Draft();
