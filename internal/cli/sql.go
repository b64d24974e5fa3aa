package cli

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// maxShownRows limits a result set, which is buffered in memory before it is printed.
	maxShownRows = 100_000
	// maxStatementBytes limits the size of a statement read from standard input.
	maxStatementBytes = 64 << 20
)

var errStatementTooLong = usagef("statement exceeds %d bytes", maxStatementBytes)

// gatewayFlags holds the flags for connecting to a gateway.
type gatewayFlags struct{ addr, user, passwordFile, keyspace, ca string }

func (g *gatewayFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&g.addr, "gateway", envOr("PELORUS_GATEWAY", "127.0.0.1:15306"),
		"HOST:PORT of a gateway (env PELORUS_GATEWAY)")
	cmd.Flags().StringVar(&g.ca, "gateway-ca", envOr("PELORUS_GATEWAY_CA", ""),
		"PEM file of the CAs that verify the gateway (env PELORUS_GATEWAY_CA; default: unverified TLS if offered)")
	cmd.Flags().StringVar(&g.user, "user", "root", "user name to log in with")
	cmd.Flags().StringVar(&g.passwordFile, "password-file", "", "file containing the password")
	databaseFlag(cmd, &g.keyspace, "default database, or DATABASE:SHARD to target a single shard")
}

func (a *app) dial(ctx context.Context, g *gatewayFlags) (*client.Conn, error) {
	cfg := client.Config{Addr: g.addr, User: g.user, Database: g.keyspace, MultiStatements: true, DeprecateEOF: true}
	if g.passwordFile != "" {
		text, err := a.readFile(g.passwordFile)
		if err != nil {
			return nil, err
		}
		cfg.Password = strings.TrimRight(text, "\r\n")
	}
	cfg.TLSPolicy = func(string) (*tls.Config, client.TLSUse) {
		return &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}, client.TLSIfOffered
	}
	if g.ca != "" {
		node, err := transport.OpenFiles(g.ca, "", "", slog.New(slog.DiscardHandler))
		if err != nil {
			return nil, err
		}
		cfg.TLS = transport.Dialer{Node: node, Role: certs.Gateway, External: true}.Config(g.addr)
	}
	conn, err := client.Dial(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to the gateway at %s (--gateway, PELORUS_GATEWAY): %w", g.addr, err)
	}
	return conn, nil
}

func (a *app) sqlCommand() *cobra.Command {
	var g gatewayFlags
	var text string
	cmd := &cobra.Command{
		Use: "sql", Short: "Run SQL statements through a gateway",
		Example: "  pelorus sql --database commerce\n" +
			"  pelorus sql --database commerce -e 'SELECT COUNT(*) FROM customer'",
		Args: noArgs,
		Long: "Run SQL statements through a gateway.\n\nStatements are taken from --execute or, without it, from " +
			"standard input. On standard\ninput, a semicolon at the end of a line sends the statement.\n\n" +
			"On a terminal, the arrow keys edit the line and recall earlier statements, and Ctrl-R\n" +
			"searches them. At the prompt, Ctrl-C discards the statement and Ctrl-D exits. While a\n" +
			"statement is running, Ctrl-C closes the connection and exits.\n\n" +
			"The last 1000 statements are saved in ~/.pelorus_history, except those that contain\n" +
			"PASSWORD or IDENTIFIED. Set PELORUS_HISTFILE to use another file, or to /dev/null to\n" +
			"save nothing.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			conn, err := a.dial(cmd.Context(), &g)
			if err != nil {
				return err
			}
			defer conn.Close()
			if text != "" {
				return a.query(cmd.Context(), conn, text)
			}
			if a.canEditLines() {
				return a.runEditor(cmd.Context(), conn)
			}
			return a.runSession(cmd.Context(), conn)
		},
	}
	a.jsonFlag(cmd)
	g.add(cmd)
	cmd.Flags().StringVarP(&text, "execute", "e", "", "run these statements and exit")
	return cmd
}

func (a *app) explainCommand() *cobra.Command {
	var g gatewayFlags
	cmd := &cobra.Command{
		Use: "explain SQL", Short: "Show the gateway's query plan for a statement",
		Example: "  pelorus explain --database commerce 'SELECT * FROM customer WHERE id = 42'",
		Args:    exactArgs("SQL"),
		RunE: func(cmd *cobra.Command, args []string) error {
			conn, err := a.dial(cmd.Context(), &g)
			if err != nil {
				return err
			}
			defer conn.Close()
			_, rows, err := conn.QueryAll(cmd.Context(), "EXPLAIN FORMAT=PELORUS "+args[0])
			if err != nil {
				return err
			}
			var lines []string
			for _, r := range rows {
				for _, v := range r {
					lines = append(lines, strings.TrimRight(v.String(), "\n"))
				}
			}
			if a.JSON {
				return a.printJSON(map[string]any{"statement": args[0], "plan": lines})
			}
			_, err = fmt.Fprintln(a.Out, strings.Join(lines, "\n"))
			return err
		},
	}
	a.jsonFlag(cmd)
	g.add(cmd)
	return cmd
}

// runSession runs the statements on standard input in order, without line editing. In an
// interactive session, it continues after a statement fails.
func (a *app) runSession(ctx context.Context, conn *client.Conn) error {
	terminal := isInteractive(a.In)
	in := bufio.NewReaderSize(a.In, 64<<10)
	var statement strings.Builder
	for {
		if terminal {
			fmt.Fprint(a.Out, sqlPrompt(statement.Len() == 0))
		}
		line, err := in.ReadString('\n')
		statement.WriteString(line)
		if statement.Len() > maxStatementBytes {
			return errStatementTooLong
		}
		last := errors.Is(err, io.EOF)
		if err != nil && !last {
			return fmt.Errorf("read statements: %w", err)
		}
		text := strings.TrimSpace(statement.String())
		if last || strings.HasSuffix(text, ";") {
			statement.Reset()
			if text != "" {
				if err := a.query(ctx, conn, text); err != nil {
					if !terminal || conn.Broken() {
						return err
					}
					fmt.Fprintln(a.Err, formatError(err))
				}
			}
		}
		if last {
			return nil
		}
	}
}

func isInteractive(r io.Reader) bool {
	f, ok := r.(*os.File)
	if !ok {
		return false
	}
	st, err := f.Stat()
	return err == nil && st.Mode()&os.ModeCharDevice != 0
}

// sqlResult is the --json form of a result set or an OK packet.
type sqlResult struct {
	Columns      []string `json:"columns,omitempty"`
	Rows         [][]any  `json:"rows,omitempty"`
	AffectedRows *uint64  `json:"affected_rows,omitempty"`
	LastInsertID uint64   `json:"last_insert_id,omitempty"`
	Warnings     uint16   `json:"warnings,omitempty"`
}

// query sends each statement in text unchanged and prints all results.
func (a *app) query(ctx context.Context, conn *client.Conn, text string) error {
	var results []sqlResult
	for rest := []byte(text); len(rest) > 0; {
		// On a syntax error, Split returns the remaining text whole. Send it anyway, because the
		// gateway's error is more useful.
		span, next, _ := parse.Split(rest, parse.Mode{})
		statement := rest[span.Start:span.End]
		rest = rest[next:]
		if len(statement) == 0 {
			continue
		}
		rows, err := conn.QueryBytes(ctx, statement)
		if err != nil {
			return err
		}
		err = a.printResults(rows, &results)
		closeErr := rows.Close()
		if err == nil {
			err = closeErr
		}
		if err != nil {
			return err
		}
	}
	if a.JSON {
		return a.printJSON(results)
	}
	return nil
}

func (a *app) printResults(rows *client.Rows, all *[]sqlResult) error {
	for {
		r, err := readResult(rows)
		if err != nil {
			return err
		}
		if a.JSON {
			*all = append(*all, r)
		} else if err := a.printResult(r); err != nil {
			return err
		}
		if !rows.NextResult() {
			return rows.Err()
		}
	}
}

func readResult(rows *client.Rows) (sqlResult, error) {
	var r sqlResult
	for _, c := range rows.Columns() {
		r.Columns = append(r.Columns, c.Name)
	}
	for rows.Next() {
		if len(r.Rows) >= maxShownRows {
			return r, fmt.Errorf("result exceeds %d rows: add a LIMIT or use a MySQL client", maxShownRows)
		}
		row := make([]any, len(r.Columns))
		for i, v := range rows.Values() {
			if v != nil {
				row[i] = formatValue(v, rows.Columns()[i])
			}
		}
		r.Rows = append(r.Rows, row)
	}
	if err := rows.Err(); err != nil {
		return r, err
	}
	ok := rows.OK()
	if len(r.Columns) == 0 {
		r.AffectedRows, r.LastInsertID = &ok.Affected, ok.InsertID
	}
	r.Warnings = ok.Warnings
	return r, nil
}

// binaryCharset is the ID of the binary collation.
const binaryCharset = 63

// formatValue formats a value for display. Binary data that is not valid UTF-8 is base64-encoded.
func formatValue(v []byte, c wire.Column) string {
	if c.Charset == binaryCharset && !utf8.Valid(v) {
		return "base64:" + base64.StdEncoding.EncodeToString(v)
	}
	return string(v)
}

func (a *app) printResult(r sqlResult) error {
	if len(r.Columns) == 0 {
		line := prose.Count(*r.AffectedRows, "row") + " affected"
		if r.LastInsertID != 0 {
			line += fmt.Sprintf(", last insert id %d", r.LastInsertID)
		}
		if r.Warnings != 0 {
			line += ", " + prose.Count(r.Warnings, "warning")
		}
		_, err := fmt.Fprintln(a.Out, line)
		return err
	}
	rows := make([][]string, len(r.Rows))
	for i, row := range r.Rows {
		for _, v := range row {
			cell := "NULL"
			if v != nil {
				cell = strings.NewReplacer("\t", `\t`, "\n", `\n`).Replace(v.(string))
			}
			rows[i] = append(rows[i], cell)
		}
	}
	if err := a.printTable(r.Columns, rows); err != nil {
		return err
	}
	_, err := fmt.Fprintf(a.Out, "(%s)\n\n", prose.Count(len(rows), "row"))
	return err
}

func (a *app) vindexCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "vindex", Short: "Evaluate vindexes offline", RunE: helpOnly}
	var file string
	mapping := &cobra.Command{
		Use: "map", Short: "Map column values to keyspace IDs", Args: noArgs,
		Long: `Map column values to keyspace IDs. No cluster is needed.

The input has one JSON object per line:

  {"type": "hash", "params": {}, "values": [{"type": "INT64", "hex": "31"}]}

Each line is printed back with "keyspace_id" or "key_range" added. "(none)" means
that no shard can hold the values, and "(empty)" is the empty keyspace ID.`,
		RunE: func(_ *cobra.Command, _ []string) error {
			in, base := a.In, "."
			if file != "" && file != "-" {
				f, err := os.Open(file)
				if err != nil {
					return &codedError{Code: exitUsage, Err: err}
				}
				defer f.Close()
				in, base = f, filepath.Dir(file)
			}
			out := bufio.NewWriter(a.Out)
			if err := vindex.MapJSONLines(in, out, vindex.Options{ReadFile: vindexFileReader(base)}); err != nil {
				return err
			}
			return out.Flush()
		},
	}
	mapping.Flags().StringVar(&file, "file", "", "input file of JSON lines (default: standard input)")
	cmd.AddCommand(mapping)
	return cmd
}

// vindexFileReader returns a function that reads the files named in vindex parameters. A relative
// path is tried in base first, then in the working directory.
func vindexFileReader(base string) func(string) ([]byte, error) {
	return func(name string) ([]byte, error) {
		paths := []string{name}
		if !filepath.IsAbs(name) {
			paths = []string{filepath.Join(base, name), name}
		}
		var errs []error
		for _, p := range paths {
			b, err := os.ReadFile(p)
			if err == nil {
				return b, nil
			}
			errs = append(errs, err)
		}
		return nil, errs[0]
	}
}
