// The elements from which all pages are built.
import type { Timestamp } from "@bufbuild/protobuf/wkt";
import { Code } from "@connectrpc/connect";
import { Button, Skeleton, TextInput } from "@mantine/core";
import { useDocumentTitle } from "@mantine/hooks";
import type { UseQueryResult } from "@tanstack/react-query";
import {
  ChevronRight,
  CircleCheck,
  CircleHelp,
  CircleX,
  CloudAlert,
  Info,
  LoaderCircle,
  Lock,
  type LucideIcon,
  Search,
  SearchX,
  TriangleAlert,
} from "lucide-react";
import { Fragment, type ReactNode, useRef, useState } from "react";
import { codeOf, messageOf } from "../api";
import { ago, count, dateTime, seconds, utc } from "../format";
import { go } from "../route";
import { useSession } from "../session";

/** A tone has a color and an icon. "unknown" is gray and dashed, so that it never looks like a fault. */
export type Tone = "ok" | "warn" | "bad" | "unknown" | "busy" | "info" | "plain";

const toneIcons: Record<Tone, LucideIcon> = {
  ok: CircleCheck,
  warn: TriangleAlert,
  bad: CircleX,
  unknown: CircleHelp,
  busy: LoaderCircle,
  info: Info,
  plain: Info,
};

export function ToneIcon({ tone, size = 16 }: { tone: Tone; size?: number }) {
  const Icon = toneIcons[tone];
  return <Icon size={size} className="tone-icon" data-tone={tone} aria-hidden />;
}

export function Tag({ tone = "plain", title, children }: { tone?: Tone; title?: string; children: ReactNode }) {
  return (
    <span className="tag" data-tone={tone} title={title}>
      {tone !== "plain" && tone !== "info" && <ToneIcon tone={tone} size={12} />}
      {children}
    </span>
  );
}

export function Unknown({ why }: { why?: string }) {
  return (
    <span className="unknown" title={why ?? "This value was not reported"}>
      unknown
    </span>
  );
}

/** Formats a value that may be unknown. */
export const show = <T,>(value: T | undefined, format: (value: T) => ReactNode = String) =>
  value === undefined ? <Unknown /> : format(value);

export function When({ at }: { at?: Timestamp }) {
  return show(seconds(at), (s) => <time title={dateTime(s)}>{ago(s)}</time>);
}

/** Shows Unix seconds as a local time that wraps only after the date. Its tooltip has the CLI's form. */
export function moment(s: number) {
  const [date, time] = dateTime(s).split(" ");
  return (
    <time className="moment" title={utc(s)}>
      <span>{date}</span> <span>{time}</span>
    </time>
  );
}

export function Notice({ tone, title, children }: { tone: Tone; title?: ReactNode; children?: ReactNode }) {
  return (
    <div className="notice" data-tone={tone} role={tone === "bad" ? "alert" : "note"}>
      <ToneIcon tone={tone} />
      <div>
        {title && <b>{title}</b>}
        <div>{children}</div>
      </div>
    </div>
  );
}

/** Names the processes or shards that a response does not cover. */
export function Incomplete({ missing }: { missing: { name: string; reason: string }[] }) {
  const [visible, more] = usePaged(missing, 3);
  if (!missing.length) return null;
  return (
    <Notice tone="unknown" title="This list is incomplete">
      {visible.map((m, i) => (
        <p key={i}>
          {m.name}: <Prose text={m.reason} />
        </p>
      ))}
      {more}
    </Notice>
  );
}

/** Shows a message of the API, with its `quoted commands` as code. */
export function Prose({ text }: { text: string }) {
  return text
    .split(/(`[^`]+`|"pelorus [^"]+"|(?<=: )pelorus [^;`]+(?=;|$))/)
    .map((part, i) => (i % 2 ? <code key={i}>{part.replace(/^[`"](.*)[`"]$/s, "$1")}</code> : part));
}

interface PageProps {
  title: string;
  parents?: [label: string, link: string][];
  status?: ReactNode;
  about?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, parents, status, about, actions, children }: PageProps) {
  useDocumentTitle(`${title} · Pelorus`);
  return (
    <div className="page">
      <header>
        <div>
          <div className="title">
            {parents?.map(([label, link]) => (
              <Fragment key={link}>
                <a href={link}>{label}</a> <ChevronRight size={16} />
              </Fragment>
            ))}
            <h1>{title}</h1>
            {status}
          </div>
          {about && <p className="dim">{about}</p>}
        </div>
        <div className="row">{actions}</div>
      </header>
      {children}
    </div>
  );
}

/** A flush card has no padding, for a table or list. */
export function Card(props: { title?: ReactNode; aside?: ReactNode; flush?: boolean; children: ReactNode }) {
  return (
    <section className="card" data-flush={props.flush}>
      {props.title && (
        <header>
          <h2>{props.title}</h2>
          <div className="row dim small">{props.aside}</div>
        </header>
      )}
      <div className="card-body">{props.children}</div>
    </section>
  );
}

export function Stat({ label, note, children }: { label: string; note?: ReactNode; children: ReactNode }) {
  return (
    <div className="stat">
      <div className="dim small">{label}</div>
      <div className="value">{children}</div>
      {note && <div className="dim small">{note}</div>}
    </div>
  );
}

export function Empty({ icon: Icon, title, children }: { icon: LucideIcon; title: string; children?: ReactNode }) {
  return (
    <div className="empty">
      <Icon size={22} />
      <b>{title}</b>
      <div className="dim">{children}</div>
    </div>
  );
}

export const NoMatch = () => <Empty icon={SearchX} title="Nothing matches the filter" />;

export function AdminOnly({ what }: { what: string }) {
  return (
    <Card>
      <Empty icon={Lock} title={`Only an admin can see ${what}`}>
        You are signed in with the role {useSession().session.role}.
      </Empty>
    </Card>
  );
}

/** Shows a placeholder, an error or the data of a query. Data that could not be refreshed is marked. */
export function Loaded<T>({ query, children }: { query: UseQueryResult<T>; children: (data: T) => ReactNode }) {
  const { connected } = useSession();
  // A query without data forgets its error during each poll, which would make the error flicker.
  const lastError = useRef<Error>(null);
  if (query.error || query.data !== undefined) lastError.current = query.error;
  const error = lastError.current;
  if (query.data !== undefined) {
    return (
      <>
        {error && connected && (
          <Notice tone="unknown" title={`Not updated since ${dateTime(query.dataUpdatedAt / 1000)}`}>
            {messageOf(error)}
          </Notice>
        )}
        {children(query.data)}
      </>
    );
  }
  if (error) {
    const missing = codeOf(error) === Code.NotFound;
    return (
      <Empty icon={missing ? SearchX : CloudAlert} title={missing ? "Not found" : "Could not load this"}>
        <p role="alert">{messageOf(error)}</p>
        <Button variant="default" size="xs" mt="sm" onClick={() => query.refetch()}>
          Try again
        </Button>
      </Empty>
    );
  }
  return (
    <div className="loading" role="status" aria-label="Loading" aria-busy>
      {["40%", "90%", "70%"].map((width) => (
        <Skeleton key={width} height={14} width={width} />
      ))}
    </div>
  );
}

export function Filter({ label, value, set }: { label: string; value: string; set: (value: string) => void }) {
  return (
    <TextInput
      type="search"
      w={280}
      aria-label={label}
      placeholder={label}
      leftSection={<Search size={14} />}
      value={value}
      onChange={(event) => set(event.currentTarget.value)}
      onKeyDown={(event) => event.key === "Enter" && document.querySelector<HTMLElement>("a[data-row]")?.focus()}
    />
  );
}

export function Tabs({ current, tabs }: { current: string; tabs: [label: string, link: string][] }) {
  return (
    <nav className="tabs">
      {tabs.map(([label, link]) => (
        <a key={link} href={link} aria-current={label === current ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

export function Meter({ share, tone = "info" }: { share: number; tone?: Tone }) {
  return (
    <span className="meter" data-tone={tone} aria-hidden>
      <span style={{ width: `${100 * Math.min(1, share || 0)}%` }} />
    </span>
  );
}

/** Limits a long list to pages that the user adds. It returns the visible items and the button. */
export function usePaged<T>(items: T[], pageSize: number): [T[], ReactNode] {
  const [limit, setLimit] = useState(pageSize);
  const more = items.length > limit && (
    <div className="more">
      <Button variant="subtle" size="xs" onClick={() => setLimit(limit + Math.max(pageSize, 50))}>
        Show more ({count(items.length - limit)} left)
      </Button>
    </div>
  );
  return [items.slice(0, limit), more];
}

export interface Column<T> {
  title: ReactNode;
  cell: (row: T) => ReactNode;
  /** "number" aligns right. "wide" takes the remaining width and wraps. */
  kind?: "number" | "wide";
}

interface TableProps<T> {
  rows: T[];
  columns: Column<T>[];
  /** id must be unique. Without it, rows are identified by position. */
  id?: (row: T) => string;
  /** link makes the first cell a link and the row clickable. */
  link?: (row: T) => string;
  empty?: ReactNode;
  pageSize?: number;
}

export function Table<T>({ rows, columns, id, link, empty, pageSize = 100 }: TableProps<T>) {
  const [visible, more] = usePaged(rows, pageSize);
  if (!rows.length) return empty ?? <NoMatch />;
  return (
    <div className="table">
      <table>
        <thead>
          <tr>
            {columns.map((c, i) => (
              <th key={i} className={c.kind}>
                {c.title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {visible.map((row, n) => (
            <tr
              key={id?.(row) ?? n}
              data-link={link && true}
              onClick={({ target, currentTarget }) => {
                // Events also arrive from dialogs, which are outside the row in the document.
                const plain = currentTarget.contains(target as Node) && !(target as Element).closest("a, button");
                if (link && plain && !getSelection()?.toString()) go(link(row));
              }}
            >
              {columns.map((c, i) => (
                <td key={i} className={c.kind}>
                  {i === 0 && link ? (
                    <a href={link(row)} data-row>
                      {c.cell(row)}
                    </a>
                  ) : (
                    c.cell(row)
                  )}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {more}
    </div>
  );
}

const keywords = new RegExp(
  "(`[^`]*`|'[^']*')|\\b(select|from|where|and|or|not|null|in|is|as|on|join|left|inner|group|order|by|having|limit|" +
    "asc|desc|distinct|union|over|insert|into|values|update|set|delete|create|alter|drop|table|index|primary|key|" +
    "unique|default|between|like|for|begin|commit|rollback|grant|to|with|view|engine)\\b",
  "gi",
);

/** Shows SQL with its keywords highlighted. The text is never interpreted as markup. */
export function Sql({ text, block }: { text: string; block?: boolean }) {
  const parts = text.split(keywords).map((part, i) => (i % 3 === 2 && part ? <em key={i}>{part}</em> : part));
  return block ? <pre className="sql">{parts}</pre> : <span className="sql">{parts}</span>;
}
