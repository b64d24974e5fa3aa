package cli

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/move/cdc/debezium"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
)

func (a *app) feedCommand() *cobra.Command {
	var tables []string
	var cursor, keys, format, decimals string
	var snapshot, withoutCascades bool
	var envelope debezium.Encoder
	cmd := &cobra.Command{
		Use: "feed DATABASE", Short: "Stream a database's row changes as JSON (change data capture)",
		Example: "  pelorus changes feed commerce --table orders --table customer:id,email\n" +
			"  pelorus changes feed commerce --snapshot --format debezium",
		Args: exactArgs("DATABASE"),
		Long: "Stream a database's committed row changes, one JSON object per line.\n\nThe feed runs until it is " +
			"interrupted and continues across failovers and reshards.\n\nCursor lines appear between transactions. " +
			"To resume, pass the last cursor you\nprocessed to --cursor. Changes printed after that cursor are " +
			"delivered again.\n\nSee docs/guides/change-feed.md for the output format and the delivery guarantees.",
		RunE: func(cmd *cobra.Command, args []string) error {
			knownFormat := format == "json" || format == "debezium"
			knownDecimals := decimals == "precise" || decimals == "string"
			if !knownFormat || !knownDecimals {
				return usagef("--format must be json or debezium, and --decimals precise or string")
			}
			envelope.Keyspace, envelope.DecimalStrings = args[0], decimals == "string"
			printer := changePrinter{to: a.Out, snapshot: snapshot}
			if format == "debezium" {
				printer.envelope = &envelope
			}
			req := connect.NewRequest(&controlv1.WatchChangesRequest{
				Database: &args[0], KeyRange: &keys, Snapshot: &snapshot, RequireKeys: new(printer.envelope != nil),
				WithoutCascades: &withoutCascades,
			})
			if cmd.Flags().Changed("cursor") { // an empty cursor must fail, not silently skip changes
				req.Msg.Cursor = &cursor
			}
			for _, t := range tables {
				name, columns, _ := strings.Cut(t, ":")
				req.Msg.Tables = append(req.Msg.Tables, &changev1.TableFilter{
					Name: &name, Columns: strings.FieldsFunc(columns, func(r rune) bool { return r == ',' }),
				})
			}
			stream, err := a.control().Reshards.WatchChanges(cmd.Context(), req)
			for err == nil && stream.Receive() {
				err = printer.print(stream.Msg())
			}
			if cmd.Context().Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			return cmp.Or(stream.Err(), errors.New("the control node closed the change feed; resume with --cursor"))
		},
	}
	cmd.Flags().StringArrayVar(&tables, "table", nil,
		"stream only this TABLE, or selected columns as TABLE:COLUMN,COLUMN (repeatable; default: all tables)")
	cmd.Flags().StringVar(&keys, "key-range", "-", "stream only rows in this key range, such as 40-80")
	cmd.Flags().StringVar(&cursor, "cursor", "",
		"resume after this previously printed cursor (default: start at the current position)")
	cmd.Flags().BoolVar(&snapshot, "snapshot", false,
		"also deliver the existing rows; with --cursor, continue the snapshot that the cursor belongs to")
	cmd.Flags().BoolVar(&withoutCascades, "without-cascades", false,
		"accept tables with a foreign key that has CASCADE or SET NULL; the feed lacks the changes of those actions")
	cmd.Flags().StringVar(&format, "format", "json", "format of the events: json or debezium")
	cmd.Flags().StringVar(&envelope.Prefix, "topic-prefix", "pelorus", "first part of the topics of --format debezium")
	cmd.Flags().StringVar(&decimals, "decimals", "precise",
		"how --format debezium encodes DECIMAL values: precise (base64 of the unscaled number) or string")
	return cmd
}

// changeLine is one output line of `pelorus changes`.
type changeLine struct {
	Shard     string         `json:"shard,omitempty"`
	Committed time.Time      `json:"committed,omitzero"`
	Table     string         `json:"table,omitempty"`
	Change    string         `json:"change,omitempty"`
	Before    map[string]any `json:"before,omitzero"`
	After     map[string]any `json:"after,omitzero"`
	Statement string         `json:"statement,omitempty"`
	Cursor    string         `json:"cursor,omitempty"`
	Snapshot  string         `json:"snapshot,omitempty"`
}

// changePrinter prints the responses of a feed.
type changePrinter struct {
	to       io.Writer
	envelope *debezium.Encoder // nil for the format json
	snapshot bool              // cursor lines report the state of the snapshot
}

func (p *changePrinter) print(res *controlv1.WatchChangesResponse) error {
	var lines []any
	if p.envelope == nil {
		lines = changeLines(res)
	}
	for i := 0; p.envelope != nil && i < len(res.GetTransactions()); i++ {
		messages, err := p.envelope.Encode(res.GetShard(), res.GetTransactions()[i], time.Now())
		if err != nil {
			return err
		}
		for _, m := range messages {
			lines = append(lines, m)
		}
	}
	if res.Cursor != nil {
		line := changeLine{Cursor: res.GetCursor()}
		p.snapshot = p.snapshot || res.GetSnapshotRunning()
		if res.GetSnapshotRunning() {
			line.Snapshot = "running"
		} else if p.snapshot {
			line.Snapshot = "done"
		}
		lines = append(lines, line)
	}
	w := bufio.NewWriter(p.to)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	for _, line := range lines {
		if err := out.Encode(line); err != nil {
			return err
		}
	}
	return w.Flush()
}

func changeLines(res *controlv1.WatchChangesResponse) (lines []any) {
	for _, t := range res.GetTransactions() {
		base := changeLine{Shard: res.GetShard(), Committed: t.GetCommitted().AsTime()}
		for _, text := range t.GetStatements() {
			line := base
			line.Statement = text
			lines = append(lines, line)
		}
		for _, rows := range t.GetRows() {
			for _, c := range rows.GetChanges() {
				line := base
				line.Table, line.Change, line.Before, line.After = rows.GetTable(), "update",
					changeRowJSON(rows, c.GetBefore()), changeRowJSON(rows, c.GetAfter())
				if t.GetSnapshot() {
					line.Change = "snapshot"
				} else if c.Before == nil {
					line.Change = "insert"
				} else if c.After == nil {
					line.Change = "delete"
				}
				lines = append(lines, line)
			}
		}
	}
	return lines
}

// changeRowJSON converts a row to a map keyed by column name. A value that is not UTF-8 text
// becomes an object with its character set and bytes.
func changeRowJSON(rows *changev1.Rows, row *changev1.Row) map[string]any {
	if row == nil {
		return nil
	}
	out := make(map[string]any, len(row.GetValues()))
	for i, v := range row.GetValues() {
		switch c := rows.GetColumns()[i]; {
		case v.Text == nil:
			out[c.GetName()] = nil
		case slices.Contains([]string{"", "ascii", "utf8mb3", "utf8mb4"}, c.GetCharset()) && utf8.Valid(v.GetText()):
			out[c.GetName()] = string(v.GetText())
		default:
			out[c.GetName()] = map[string]any{"charset": cmp.Or(c.GetCharset(), "binary"), "base64": v.GetText()}
		}
	}
	return out
}
