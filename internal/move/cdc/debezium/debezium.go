// Package debezium converts change feed events to the messages of Debezium's MySQL connector, as
// Kafka Connect's JSON converter writes them with schemas disabled.
//
// The envelope and the type mapping follow the connector's reference manual, with its default
// settings (debezium.io/documentation/reference/stable/connectors/mysql.html).
package debezium

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Encoder converts the events of one keyspace.
type Encoder struct {
	Prefix, Keyspace string
	// DecimalStrings selects decimal.handling.mode=string instead of precise.
	DecimalStrings bool
}

// Message is a Kafka record. Key is nil for a table without a key. Value is an *Envelope, a
// *SchemaChange, or nil for the tombstone that follows a delete.
type Message struct {
	Topic string         `json:"topic"`
	Key   map[string]any `json:"key"`
	Value any            `json:"value"`
}

// Envelope describes a change. Op is "r" (snapshot), "c", "u", "d" or "t" (truncate). TsMs is the
// time of the conversion in Unix milliseconds.
type Envelope struct {
	Before map[string]any `json:"before"`
	After  map[string]any `json:"after"`
	Source Source         `json:"source"`
	Op     string         `json:"op"`
	TsMs   int64          `json:"ts_ms"`
}

// SchemaChange reports a statement other than TRUNCATE. Its topic is the prefix alone.
type SchemaChange struct {
	Source       Source `json:"source"`
	TsMs         int64  `json:"ts_ms"`
	DatabaseName string `json:"databaseName"`
	DDL          string `json:"ddl"`
}

// Source says where a change was made. TsMs is its commit time in Unix milliseconds.
type Source struct {
	Version   string `json:"version"`
	Connector string `json:"connector"`
	Name      string `json:"name"`
	TsMs      int64  `json:"ts_ms"`
	Snapshot  string `json:"snapshot"`
	DB        string `json:"db"`
	Keyspace  string `json:"keyspace"`
	Table     string `json:"table,omitempty"`
	Shard     string `json:"shard"`
}

// Encode returns the messages for a transaction of a shard. It fails for a value that it cannot
// represent, and if the agent did not send the columns' types.
func (e *Encoder) Encode(shard string, t *changev1.Transaction, now time.Time) (out []Message, _ error) {
	source := Source{
		Version: version.Version, Connector: "pelorus", Name: e.Prefix, TsMs: t.GetCommitted().AsTime().UnixMilli(),
		Snapshot: fmt.Sprint(t.GetSnapshot()), DB: e.Keyspace, Keyspace: e.Keyspace, Shard: shard,
	}
	for _, text := range t.GetStatements() {
		out = append(out, e.statement(text, source, now))
	}
	for _, rows := range t.GetRows() {
		source.Table = rows.GetTable()
		topic := e.topic(source.Table)
		emit := func(op string, key, before, after map[string]any) {
			out = append(out, Message{topic, key, &Envelope{before, after, source, op, now.UnixMilli()}})
			if op == "d" && key != nil {
				out = append(out, Message{Topic: topic, Key: key})
			}
		}
		for _, c := range rows.GetChanges() {
			before, oldKey, err := e.row(rows.GetColumns(), c.GetBefore())
			after, key, afterErr := e.row(rows.GetColumns(), c.GetAfter())
			switch err = errors.Join(err, afterErr); {
			case err != nil:
				return nil, fmt.Errorf("convert a row of table %s on shard %s: %w", source.Table, shard, err)
			case t.GetSnapshot():
				emit("r", key, nil, after)
			case before == nil:
				emit("c", key, nil, after)
			case after == nil:
				emit("d", oldKey, before, nil)
			case !maps.EqualFunc(oldKey, key, reflect.DeepEqual): // a compacted topic must forget the old key
				emit("d", oldKey, before, nil)
				emit("c", key, nil, after)
			default:
				emit("u", key, before, after)
			}
		}
	}
	return out, nil
}

const topicCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"

// topic replaces the characters that Kafka does not allow with underscores.
func (e *Encoder) topic(table string) string {
	name := []rune(e.Prefix + "." + e.Keyspace + "." + table)
	for i, r := range name {
		if !strings.ContainsRune(topicCharacters, r) {
			name[i] = '_'
		}
	}
	return string(name)
}

func (e *Encoder) statement(text string, source Source, now time.Time) Message {
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	if ddl, ok := parsed.(*parse.DDLStmt); ok && ddl.Object != "DATABASE" && len(ddl.Tables) > 0 {
		source.Table = ddl.Tables[0].Name.Name
		if ddl.Verb == "TRUNCATE" {
			return Message{e.topic(source.Table), nil, &Envelope{Source: source, Op: "t", TsMs: now.UnixMilli()}}
		}
	}
	return Message{
		e.Prefix, map[string]any{"databaseName": e.Keyspace}, &SchemaChange{source, now.UnixMilli(), e.Keyspace, text},
	}
}

// row converts an image, which may be nil. The key includes the sharding columns. A row that moves
// to another shard is a delete and an insert in either order, so they must have different keys.
func (e *Encoder) row(columns []*changev1.Column, r *changev1.Row) (values, key map[string]any, err error) {
	if r == nil {
		return nil, nil, nil
	}
	if len(r.GetValues()) != len(columns) {
		return nil, nil, fmt.Errorf("it has %d values for %d columns", len(r.GetValues()), len(columns))
	}
	values = make(map[string]any, len(columns))
	if slices.ContainsFunc(columns, (*changev1.Column).GetKey) {
		key = map[string]any{}
	}
	for i, c := range columns {
		if c.Type == nil {
			return nil, nil, fmt.Errorf("the type of column %s was not reported", c.GetName())
		}
		if values[c.GetName()], err = e.value(c, r.GetValues()[i].GetText()); err != nil {
			return nil, nil, fmt.Errorf("column %s: %w", c.GetName(), err)
		}
		if key != nil && (c.GetKey() || c.GetSharding()) {
			key[c.GetName()] = values[c.GetName()]
		}
	}
	return values, key, nil
}
