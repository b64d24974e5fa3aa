package orchcmd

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
	"github.com/pelorusdb/pelorus/internal/cli/console"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
)

func (a *commands) changesCommand() *cobra.Command {
	var tables []string
	var cursor, keys string
	cmd := &cobra.Command{
		Use: "changes KEYSPACE", Short: "Print each change of a keyspace's rows as it is committed", GroupID: console.GroupCluster, Args: console.ExactArgs("KEYSPACE"),
		Long: "Print each change of a keyspace's rows as it is committed, as one line of JSON, until it is ended. It goes on through\nfailovers and reshards.\n\n" +
			"A line with a cursor follows whole transactions: with --cursor it goes on there, and what came behind it comes again.\ndocs/changes.md has the lines and the promises.",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := connect.NewRequest(&controlv1.WatchChangesRequest{Keyspace: &args[0], KeyRange: &keys})
			if cmd.Flags().Changed("cursor") { // an empty one is a mistake of a script, not a wish to lose changes
				req.Msg.Cursor = &cursor
			}
			for _, t := range tables {
				name, columns, _ := strings.Cut(t, ":")
				req.Msg.Tables = append(req.Msg.Tables, &changev1.TableFilter{Name: &name, Columns: strings.FieldsFunc(columns, func(r rune) bool { return r == ',' })})
			}
			a.Authorise(req.Header())
			stream, err := a.Control().Reshards.WatchChanges(cmd.Context(), req)
			for err == nil && stream.Receive() {
				err = printChanges(a.Out, stream.Msg())
			}
			if cmd.Context().Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			return cmp.Or(stream.Err(), errors.New("the control node has ended the feed: go on with --cursor"))
		},
	}
	cmd.Flags().StringArrayVar(&tables, "table", nil, "TABLE, or TABLE:COLUMN,COLUMN for some of its columns; once for each (default: all tables)")
	cmd.Flags().StringVar(&keys, "key-range", "-", "only rows with these keyspace ids, such as 40-80")
	cmd.Flags().StringVar(&cursor, "cursor", "", "go on behind a cursor that was printed (default: begin now)")
	return cmd
}

// changeLine is a line of `pelorus changes`.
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
		of := changeLine{Shard: res.GetShard(), Committed: t.GetCommitted().AsTime()}
		for _, text := range t.GetStatements() {
			line := of
			line.Statement = text
			lines = append(lines, line)
		}
		for _, rows := range t.GetRows() {
			for _, c := range rows.GetChanges() {
				line := of
				line.Table, line.Change, line.Before, line.After = rows.GetTable(), "update", rowOf(rows, c.GetBefore()), rowOf(rows, c.GetAfter())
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

// rowOf is a row by its columns' names. What is no text in UTF-8 is an object with its character set and its bytes.
func rowOf(rows *changev1.Rows, row *changev1.Row) map[string]any {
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
