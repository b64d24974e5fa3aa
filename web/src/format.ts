import type { Duration, Timestamp } from "@bufbuild/protobuf/wkt";

type Num = number | bigint;

export function seconds(d: Duration | Timestamp): number;
export function seconds(d: Duration | Timestamp | undefined): number | undefined;
export function seconds(d: Duration | Timestamp | undefined) {
  return d && Number(d.seconds) + d.nanos / 1e9;
}

const digits = (n: number) => String(Number(n.toPrecision(n < 10 ? 2 : 3)));

/** Formats a number of seconds. */
export function span(s: number): string {
  if (s === 0) return "0 s";
  if (s < 0.0009995) return `${digits(s * 1e6)} µs`;
  if (s < 0.9995) return `${digits(s * 1e3)} ms`;
  if (s < 60) return `${digits(s)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 2 * 86400) return `${digits(s / 3600)} h`;
  return `${digits(s / 86400)} days`;
}

export const duration = (d: Duration | undefined) => d && span(seconds(d));

export function bytes(n: Num): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, Number(n))) / 10));
  return `${digits(Number(n) / 1024 ** power)} ${units[power]}`;
}

const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const countFormat = new Intl.NumberFormat("en");

export const compact = (n: Num) => (n < 10 ? digits(Number(n)) : compactFormat.format(n));
export const count = (n: Num) => countFormat.format(n);
export const plural = (n: Num, noun: string, many = `${noun}s`) => `${count(n)} ${Number(n) === 1 ? noun : many}`;

const pad = (n: number, width = 2) => String(n).padStart(width, "0");

/** Formats Unix seconds as a local time of day. */
export function clock(s: number, millis = false) {
  const d = new Date(s * 1000);
  const text = `${pad(d.getHours())}:${pad(d.getMinutes())}:${pad(d.getSeconds())}`;
  return millis ? `${text}.${pad(d.getMilliseconds(), 3)}` : text;
}

export function dateTime(s: number) {
  const d = new Date(s * 1000);
  return `${d.getFullYear()}-${pad(d.getMonth() + 1)}-${pad(d.getDate())} ${clock(s)}`;
}

/** Formats Unix seconds in UTC as RFC 3339, which the CLI accepts. It rounds down. */
export const utc = (s: number) => new Date(s * 1000).toISOString().replace(/\.\d+Z$/, "Z");

export function ago(s: number) {
  const age = Math.round(Date.now() / 1000 - s);
  return Math.abs(age) < 2 ? "just now" : age > 0 ? `${span(age)} ago` : `in ${span(-age)}`;
}

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Turns a code such as "primary_server_dead" into words. */
export const words = (code: string) => code.toLowerCase().replaceAll("_", " ");

/** Returns the words of an enum value. A newer control node may send a value without a name here. */
export const enumWords = (names: Record<number, string>, value: number | undefined) =>
  value && names[value] ? words(names[value]) : "unknown";

export const includes = (text: string, part: string) => text.toLowerCase().includes(part.trim().toLowerCase());

export const sum = (values: number[]) => values.reduce((a, b) => a + b, 0);

/** Returns the highest known value. */
export const highest = (values: (number | undefined)[]) =>
  values.reduce((a, b) => (a === undefined || (b !== undefined && b > a) ? b : a), undefined);
