// A sortable table that has only its visible rows in the document.

import { h } from 'preact';
import { useId, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { printable } from '../model/format.js';
import { equal } from '../model/merge.js';
import { Store } from '../model/store.js';
import { go, route } from '../route.js';
import { useKeys, useStore } from './hooks.js';
import { icon } from './icons.js';

/** @import { Children, Reference, Row } from '../model/types.js' */

/** As `--row` in styles/theme.css. */
const ROW_HEIGHT = 34;
const OVERSCAN = 8;
/** Column widths are estimated from this many rows. */
const SAMPLED_ROWS = 200;
const CHARACTER_WIDTH = 7.3;
const MARK_TRACK = '30px';
/** On a phone these columns come first, so that they show without scrolling. */
const LEADING = ['Name', 'Status', 'Object', 'Reason'];

/** As in styles/narrow.css. */
const phone = matchMedia('(width < 640px)');
const isNarrow = new Store(phone.matches);
phone.addEventListener('change', () => isNarrow.set(phone.matches));

/**
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: Row) => string} text
 * @property {(row: Row) => string | number} [order] what it sorts by, if not the text
 * @property {(row: Row) => Children} [draw] what it shows, if not the text
 * @property {number} [extra] pixels that `draw` needs beside the text
 * @property {string} [description]
 */

/** @typedef {{name: string, direction: number}} Sort */
/** @typedef {{has: (row: Row) => boolean, set: (rows: Row[], isMarked: boolean) => void}} Marks the rows that are selected for an action */

/**
 * @param {Row[]} rows
 * @param {Column | undefined} column
 * @param {number} direction
 */
function sorted(rows, column, direction) {
  const order = column?.order ?? column?.text ?? (() => 0);
  /** @type {(a: string | number, b: string | number) => number} */
  const compare = (a, b) => (typeof a === typeof b ? Number(a > b) - Number(a < b) : typeof a === 'number' ? -1 : 1);
  const keyed = rows.map((row) => ({ row, value: order(row) }));
  return keyed.sort((a, b) => direction * compare(a.value, b.value) || compare(a.row.key, b.row.key)).map(({ row }) => row);
}

/**
 * The grid's tracks. They only grow, so that columns do not jump while rows change.
 * @param {Column[]} columns
 * @param {Row[]} rows
 * @param {Map<string, number>} widths
 */
function tracks(columns, rows, widths) {
  return columns.map(({ name, text, extra = 0 }) => {
    const longest = Math.max(0, ...rows.map((row) => text(row).length));
    const needed = Math.max(name.length * CHARACTER_WIDTH + 14, Math.min(longest + Number(name === 'Name') * 2, 90) * CHARACTER_WIDTH + extra) + 24;
    const width = Math.ceil(Math.max(needed, widths.get(name) ?? 0));
    widths.set(name, width);
    const [first, other] = isNarrow.value ? [200, 178] : [340, 210];
    return `minmax(${Math.min(width, name === 'Name' ? first : other)}px, ${width}fr)`;
  }).join(' ');
}

/**
 * Drawn again only when the row changes, not on scrolling.
 * @param {{row: Row, columns: Column[]}} props
 */
function Cells({ row, columns }) {
  return useMemo(() => columns.map(({ name, text, draw }) => {
    const plain = printable(text(row));
    return h('div', { role: 'gridcell', class: name === 'Name' ? 'name' : undefined, title: plain }, draw ? draw(row) : plain);
  }), [row, columns]);
}

/**
 * The checkbox of one row, or of all.
 * @param {string} role of its cell
 * @param {string} label
 * @param {Row[]} rows
 * @param {Marks} marks
 */
function checkbox(role, label, rows, marks) {
  const checked = rows.every(marks.has);
  const attributes = { checked, indeterminate: !checked && rows.some(marks.has), onChange: () => marks.set(rows, !checked) };
  // The key x does this for a row, so Tab need not stop at each.
  const tabIndex = role === 'gridcell' ? -1 : 0;
  return h('div', { role, class: 'mark', onClick: (/** @type {Event} */ event) => event.stopPropagation() },
    h('label', null, h('input', { type: 'checkbox', 'aria-label': label, tabIndex, ...attributes })));
}

/**
 * The cursor, which stays on its object while rows come and go, and the keys that move it.
 * @param {Row[]} rows
 * @param {{current: HTMLElement | null}} scroller
 * @param {(row: Row, tab?: string) => void} open
 * @param {boolean} hasKeys
 */
function useCursor(rows, scroller, open, hasKeys) {
  const [key, setKey] = useState('');
  const at = Math.max(0, useMemo(() => rows.findIndex((row) => row.key === key), [rows, key]));
  /** @param {number} step */
  const move = (step) => () => {
    const to = Math.min(rows.length - 1, Math.max(0, at + step));
    const element = scroller.current;
    if (to < 0 || !element) return;
    setKey(rows[to].key);
    const lowest = (to + 2) * ROW_HEIGHT - element.clientHeight;
    element.scrollTop = Math.min(to * ROW_HEIGHT, Math.max(element.scrollTop, lowest));
    element.focus({ preventScroll: true });
  };
  const page = Math.floor((scroller.current?.clientHeight ?? 0) / ROW_HEIGHT) - 2;
  const show = (/** @type {string | undefined} */ tab) => () => rows[at] && open(rows[at], tab);
  useKeys({
    j: move(1), ArrowDown: move(1), k: move(-1), ArrowUp: move(-1), PageDown: move(page), PageUp: move(-page),
    g: move(-Infinity), Home: move(-Infinity), G: move(Infinity), End: move(Infinity),
    Enter: show(undefined), w: show('why'), e: show('events'), l: show('logs'), s: show('terminal'), y: show('yaml'),
  }, hasKeys);
  return { at, setKey };
}

/**
 * @param {{label: string, columns: Column[], rows: Row[], target: (row: Row) => Reference | undefined, sort?: Sort,
 *   tab?: string, isNested?: boolean, marks?: Marks}} props
 *   `target` is what a row opens, and `tab` where. A nested table is in the drawer, and takes keys only while it has the focus.
 */
export function Table({ label, columns: all, rows: unsorted, target, sort: initial, tab: firstTab, isNested = false, marks }) {
  const narrow = useStore(isNarrow);
  const rank = (/** @type {Column} */ { name }) => Number(narrow && !LEADING.includes(name));
  const columns = useMemo(() => all.toSorted((a, b) => rank(a) - rank(b)), [all, narrow]);
  const scroller = useRef(/** @type {HTMLDivElement | null} */ (null));
  const widths = useRef(/** @type {Map<string, number>} */ (new Map()));
  const [sort, setSort] = useState(initial ?? { name: '', direction: 1 });
  const id = useId();
  const [top, setTop] = useState(0);
  const [height, setHeight] = useState(innerHeight);
  const [hasFocus, setFocus] = useState(false);
  const rows = useMemo(() => sorted(unsorted, columns.find(({ name }) => name === sort.name), sort.direction), [unsorted, columns, sort]);
  /** @type {(row: Row, tab?: string) => void} */
  const open = (row, tab = firstTab) => target(row) && go({ open: target(row), tab });
  const { open: inDrawer } = useStore(route);
  const opened = isNested ? undefined : inDrawer;
  const { at, setKey } = useCursor(rows, scroller, open, isNested ? hasFocus : !opened);
  useKeys({ x: marks && (() => marks.set([rows[at]], !marks.has(rows[at]))), X: marks && (() => marks.set(rows, !rows.every(marks.has))) }, !opened);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([{ contentRect }]) => setHeight(contentRect.height));
    if (scroller.current) observer.observe(scroller.current);
    return () => observer.disconnect();
  }, []);
  const span = Math.ceil(height / ROW_HEIGHT) + 2 * OVERSCAN;
  const first = Math.max(0, Math.min(Math.floor(top / ROW_HEIGHT) - OVERSCAN, rows.length - span));
  const visible = rows.slice(first, first + span);
  const gridTemplateColumns = tracks(columns, widths.current.size ? visible : rows.slice(0, SAMPLED_ROWS), widths.current);
  /** @param {Column} column */
  const heading = ({ name, description }) => {
    const direction = sort.name === name ? sort.direction : 0;
    const onClick = () => setSort({ name, direction: -direction || 1 });
    return h('div', { role: 'columnheader', 'aria-sort': direction ? (direction > 0 ? 'ascending' : 'descending') : 'none' },
      h('button', { type: 'button', title: description, onClick }, printable(name), direction !== 0 && icon(direction > 0 ? 'up' : 'down')));
  };
  /** @type {(row: Row, index: number) => Children} */
  const line = (row, index) => {
    const onClick = () => {
      setKey(row.key);
      if (getSelection()?.isCollapsed !== false) open(row);
    };
    const isSelected = opened ? equal(target(row), opened) : index === at;
    return h('div', { key: row.key, id: `${id}-${index}`, role: 'row', 'aria-rowindex': index + 2, 'aria-selected': isSelected, onClick },
      marks && checkbox('gridcell', `Select ${printable(row.object.metadata.name)}`, [row], marks), h(Cells, { row, columns }));
  };
  return h('div', {
    ref: scroller, class: isNested ? 'table nested' : 'table', tabIndex: 0,
    role: 'grid', 'aria-label': label, 'aria-rowcount': rows.length + 1, 'aria-activedescendant': `${id}-${at}`,
    style: { '--tracks': marks ? `${MARK_TRACK} ${gridTemplateColumns}` : gridTemplateColumns },
    onScroll: () => setTop(scroller.current?.scrollTop ?? 0), onFocus: () => setFocus(true), onBlur: () => setFocus(false),
  },
  h('div', { role: 'row', class: 'head' }, marks && checkbox('columnheader', 'Select all', rows, marks), columns.map(heading)),
  h('div', { role: 'rowgroup', style: { height: `${rows.length * ROW_HEIGHT}px`, paddingTop: `${first * ROW_HEIGHT}px` } },
    visible.map((row, index) => line(row, first + index))));
}
