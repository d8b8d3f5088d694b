// Runs once before all test files: builds the binaries and the native module, and makes the tests use them.

import { execFileSync } from 'node:child_process';
import { copyFileSync, renameSync } from 'node:fs';
import { join } from 'node:path';

export function globalSetup() {
  const script = join(import.meta.dirname, '../../../tests/scripts/programs');
  const programs = execFileSync(script, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'] }).trimEnd();
  process.env.PATH = `${programs}:${process.env.PATH}`;

  // Overwriting the module in place would crash another run that has mapped it.
  const copy = join(import.meta.dirname, `../plumeria-${process.pid}.node`);
  copyFileSync(join(programs, 'libplumeria_node.so'), copy);
  renameSync(copy, join(import.meta.dirname, '../plumeria.node'));
}
