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

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
)

func (a *app) changesCommand() *cobra.Command {
	var tables []string
	var cursor, keys string
	cmd := &cobra.Command{
		Use: "changes KEYSPACE", Short: "Stream a keyspace's row changes as JSON (change data capture)",
		Example: "  pelorus changes commerce --table orders --table customer:id,email",
		GroupID: groupCluster, Args: exactArgs("KEYSPACE"),
		Long: "Stream a keyspace's committed row changes, one JSON object per line.\n\nThe feed runs until it is " +
			"interrupted and continues across failovers and reshards.\n\nCursor lines appear between transactions. " +
			"To resume, pass the last cursor you\nprocessed to --cursor. Changes printed after that cursor are " +
			"delivered again.\n\nSee docs/guides/change-feed.md for the output format and the delivery guarantees.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := connect.NewRequest(&controlv1.WatchChangesRequest{Keyspace: &args[0], KeyRange: &keys})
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
				err = printChanges(a.Out, stream.Msg())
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
}

func printChanges(to io.Writer, res *controlv1.WatchChangesResponse) error {
	var lines []changeLine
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
				if c.Before == nil {
					line.Change = "insert"
				} else if c.After == nil {
					line.Change = "delete"
				}
				lines = append(lines, line)
			}
		}
	}
	if res.Cursor != nil {
		lines = append(lines, changeLine{Cursor: res.GetCursor()})
	}
	w := bufio.NewWriter(to)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	for _, line := range lines {
		if err := out.Encode(line); err != nil {
			return err
		}
	}
	return w.Flush()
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
