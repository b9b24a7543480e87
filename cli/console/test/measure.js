// Measures the console with 10,000 pods, which it creates: give it an API server without controllers or nodes.
// docs/reference/performance.md has the command and the results.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { NAMESPACE, kubectl, startBrowser, startConsole } from './harness.js';

const [PODS, NODES, WRITERS, CHANGES_PER_SECOND, SCROLL_MS] = [10_000, 100, 16, 200, 5000];
const PATH = `/api/v1/namespaces/${NAMESPACE}/pods`;

const nodes = (await kubectl(['get', 'nodes', '-o', 'name'])).split('\n').filter(Boolean);
assert(nodes.every((name) => name.startsWith('node/measured-')), 'this cluster has nodes of its own');
const { link } = await startConsole([]);

/** @type {(method: string, path: string, body: object) => Promise<void>} */
async function write(method, path, body) {
  const { origin, hash } = new URL(link);
  const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
  const headers = { authorization: `Bearer ${hash.split('=')[1]}`, 'content-type': type };
  const response = await fetch(`${origin}/cluster${path}`, { method, headers, body: JSON.stringify(body) });
  assert.match(response.headers.get('windlass-status') ?? '', /^(20.|409)$/, await response.text());
}

/** @type {(total: number, make: (index: number) => Promise<void>) => Promise<unknown>} */
const each = (total, make) => Promise.all(Array.from({ length: WRITERS }, async (_, first) => {
  for (let index = first; index < total; index += WRITERS) await make(index);
}));

if (nodes.length < NODES) {
  await write('POST', '/api/v1/namespaces', { metadata: { name: NAMESPACE } });
  await write('POST', `/api/v1/namespaces/${NAMESPACE}/serviceaccounts`, { metadata: { name: 'default' } });
  await each(PODS, (index) => write('POST', PATH, {
    metadata: { name: `pod-${index}`, labels: { app: `app-${index % 500}` } },
    spec: { nodeName: `measured-${index % NODES}`, containers: [{ name: 'main', image: 'busybox' }] },
  }));
  await each(NODES, (index) => write('POST', '/api/v1/nodes', { metadata: { name: `measured-${index}` } }));
}

const { browser, page, problems } = await startBrowser();
const tools = await page.context().newCDPSession(page);
await tools.send('Performance.enable', { timeDomain: 'threadTicks' });

/** The CPU time of the page's main thread since it was loaded, in milliseconds. Other load on the machine hardly changes it. */
async function busy() {
  const { metrics } = await tools.send('Performance.getMetrics');
  return 1000 * (metrics.find(({ name }) => name === 'TaskDuration')?.value ?? NaN);
}

/** @type {(what: string, action: () => Promise<unknown>, selector: string, text: string) => Promise<void>} */
async function time(what, action, selector, text) {
  const [before, begun] = [page.url() === 'about:blank' ? 0 : await busy(), performance.now()];
  await action();
  await page.waitForFunction(([where, wanted]) => document.querySelector(where)?.textContent?.includes(wanted), [selector, text]);
  console.log(`${what}: ${Math.round(performance.now() - begun)} ms, CPU ${Math.round((await busy()) - before)} ms`);
}

await time('overview, from opening the link', () => page.goto(link), '.tiles', '10,000');
await page.goto('about:blank');
await time('table of pods, from loading the page', () => page.goto(`${new URL(link).origin}/#/pods`), '.count', '10,000');
await time('filter', () => page.locator('.filter input').fill('pod-9999'), '.count', '1 of');
await page.locator('.filter input').fill('');
await time('sort', () => page.locator('.head button', { hasText: 'Node' }).dispatchEvent('click'), '[aria-sort=ascending]', 'Node');

const idle = await busy();
const scrolled = page.evaluate((duration) => new Promise((resolve) => {
  /** @type {number[]} */
  const times = [];
  /** @param {number} now */
  const frame = (now) => {
    times.push(now);
    document.querySelector('.table')?.scrollBy(0, 100);
    if (now - times[0] < duration) requestAnimationFrame(frame);
    else resolve(times.slice(1).map((time, at) => time - times[at]).sort((a, b) => a - b));
  };
  requestAnimationFrame(frame);
}), SCROLL_MS);
const changes = [];
for (const begun = performance.now(); performance.now() - begun < SCROLL_MS; await sleep(20)) {
  while (changes.length < ((performance.now() - begun) * CHANGES_PER_SECOND) / 1000) {
    changes.push(write('PATCH', `${PATH}/pod-${(changes.length * 7) % PODS}`, { metadata: { labels: { changed: String(Date.now()) } } }));
  }
}
const [frames] = await Promise.all([scrolled, Promise.all(changes)]);
const [median, worst] = [0.5, 0.99].map((share) => Math.round(frames[Math.floor(frames.length * share)]));
console.log(`frame while scrolling, ${CHANGES_PER_SECOND} changes a second: median ${median} ms, 99th percentile ${worst} ms`);
console.log(`CPU for each frame: ${(((await busy()) - idle) / frames.length).toFixed(1)} ms`);

await tools.send('HeapProfiler.collectGarbage');
console.log(`heap: ${Math.round((await tools.send('Runtime.getHeapUsage')).usedSize / 2 ** 20)} MiB`);
console.log(`rows in the document: ${await page.locator('[role=row]').count()}`);
assert.deepEqual(problems, []);
await browser.close();
process.exit();
