// Delete and restart, of one object or of many after one confirmation. Both name the UID, so that they cannot hit a successor.

import { h } from 'preact';
import { useLayoutEffect, useMemo, useState } from 'preact/hooks';
import { ApiError, call, pathOf } from '../cluster/api.js';
import { patchSpec, readSame } from '../cluster/edit.js';
import { count, counted, printable, title } from '../model/format.js';
import { WORKLOADS } from '../model/status.js';
import { Confirm, dialog, toast } from '../ui/dialog.js';
import { useKeys } from '../ui/hooks.js';
import { button } from '../ui/parts.js';

/** @import { Kind, Subject } from '../model/types.js' */

/**
 * @typedef {object} Operation
 * @property {string} verb
 * @property {string} doing
 * @property {string} key
 * @property {boolean} isDangerous
 * @property {(kind: Kind) => boolean} applies
 * @property {(subjects: Subject[]) => string} effect
 * @property {(subject: Subject) => Promise<unknown>} run
 */

/** @typedef {{subject: Subject, error?: ApiError}} Remainder without an error, it has not been tried */

const CONCURRENT_WRITES = 4;
const MAX_LISTED = 200;

/** @type {Operation} */
const RESTART = {
  verb: 'Restart', doing: 'Restarting', key: 'R', isDangerous: false,
  applies: ({ id }) => WORKLOADS.includes(id),
  effect: ({ length }) => (length > 1 ? 'Their pods are replaced as their update strategies allow.' : 'Its pods are replaced as its update strategy allows.'),
  async run(subject) {
    // A row of a table has no spec.
    if ((await readSame(subject)).spec.paused) throw new Error('The rollout is paused. Resume it first: wlctl rollout resume.');
    await patchSpec(subject, { template: { metadata: { annotations: { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() } } } });
  },
};

/** @type {Operation} */
const DELETE = {
  verb: 'Delete', doing: 'Deleting', key: 'Delete', isDangerous: true,
  applies: ({ verbs }) => verbs.includes('delete'),
  effect(subjects) {
    const [contents, owned] = subjects.length > 1 ? ['Everything in them', 'What they own'] : ['Everything in it', 'What it owns'];
    return `${subjects[0].kind.id === 'namespaces' ? contents : owned} is deleted too. This cannot be undone.`;
  },
  async run({ kind, object: { metadata: { namespace, name, uid } } }) {
    const body = JSON.stringify({ preconditions: { uid }, propagationPolicy: 'Background' });
    // An object that is gone already is no failure.
    await call(pathOf(kind, namespace, name), { method: 'DELETE', body }).catch((error) => ApiError.from(error).code === 404 || Promise.reject(error));
  },
};

/**
 * Continues after a rejection. It starts no more writes after an abort, or once the connection is lost.
 * @param {Operation} operation
 * @param {Subject[]} subjects
 * @param {AbortSignal} signal
 * @param {(subject: Subject) => void} onDone
 * @returns {Promise<Remainder[]>}
 */
async function runAll(operation, subjects, signal, onDone) {
  /** @type {Remainder[]} */
  const left = [];
  const queue = subjects.values();
  let isConnected = true;
  const work = async () => {
    for (const subject of queue) {
      if (signal.aborted || !isConnected) {
        left.push({ subject });
        continue;
      }
      const error = await operation.run(subject).then(() => onDone(subject), ApiError.from);
      if (error) left.push({ subject, error });
      if (error?.isOutage) isConnected = false;
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_WRITES }, work));
  return left;
}

/** @param {Subject[]} subjects */
function nameOf(subjects) {
  const [{ kind, object }] = subjects;
  if (subjects.length === 1) return `${kind.kind} ${object.metadata.name}`;
  return subjects.every((other) => other.kind.id === kind.id) ? `${count(subjects.length)} ${title(kind)}` : counted(subjects.length, 'object');
}

/** @param {Remainder[]} entries */
function listing(entries) {
  const lines = entries.slice(0, MAX_LISTED).map(({ subject: { kind, object: { metadata } }, error }) => h('li', null,
    h('b', null, printable(metadata.name)), ' ', h('small', null, kind.kind, metadata.namespace && ` in ${metadata.namespace}`),
    error && h('p', { class: 'bad' }, printable(error.message))));
  return h('ul', { class: 'subjects' }, lines, entries.length > MAX_LISTED && h('li', { class: 'muted' }, `and ${count(entries.length - MAX_LISTED)} more`));
}

/** @param {{operation: Operation, subjects: Subject[], onDone?: (subject: Subject) => void}} props */
function Batch({ operation, subjects, onDone }) {
  const { verb, doing, isDangerous } = operation;
  const [left, setLeft] = useState(/** @type {Remainder[]} */ (subjects.map((subject) => ({ subject }))));
  const abort = useMemo(() => new AbortController(), []);
  // The cleanup of useEffect would run a frame after Cancel, when further requests have started.
  useLayoutEffect(() => () => abort.abort(), []);

  const act = async () => {
    const rest = await runAll(operation, left.map(({ subject }) => subject), abort.signal, (subject) => onDone?.(subject));
    if (rest.length === 0) return `${doing} ${nameOf(subjects)}.`;

    const failures = rest.filter(({ error }) => error).length;
    const untried = rest.length > failures ? `, and ${count(rest.length - failures)} not tried` : '';
    const tally = `${count(subjects.length - rest.length)} of ${count(subjects.length)} succeeded; ${count(failures)} failed${untried}.`;
    if (abort.signal.aborted) toast(`${verb} was stopped: ${tally}`);
    setLeft(rest);
    throw subjects.length === 1 ? rest[0].error : new Error(`${tally} The list shows what is left.`);
  };

  const namespace = subjects.length === 1 && subjects[0].object.metadata.namespace;
  const heading = `${verb} ${nameOf(subjects)}${namespace ? ` in ${namespace}` : ''}`;
  return h(Confirm, { title: heading, verb: left.length < subjects.length ? `${verb} the rest` : verb, isDangerous, act },
    subjects.length > 1 && listing(left), h('p', null, operation.effect(subjects)));
}

/**
 * The buttons of the operations that apply to all the subjects.
 * @param {{subjects: Subject[], hasKeys: boolean, onDone?: (subject: Subject) => void}} props
 */
export function BatchActions({ subjects, hasKeys, onDone }) {
  const offered = [RESTART, DELETE].filter(({ applies }) => subjects.every(({ kind }) => applies(kind)));
  const ask = (/** @type {Operation} */ operation) => () => dialog.set(h(Batch, { operation, subjects, onDone }));
  useKeys(Object.fromEntries(offered.map((operation) => [operation.key, ask(operation)])), hasKeys);
  return offered.map((operation) => button(operation.verb, ask(operation), { title: `Key: ${operation.key}`, class: operation.isDangerous ? 'risky' : undefined }));
}
