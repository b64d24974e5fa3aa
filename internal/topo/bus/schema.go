package bus

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// confirmTimeout is how long Announce waits for the gateways to reload.
const confirmTimeout = 5 * time.Second

// SchemaChange describes the objects that a statement may have changed.
type SchemaChange struct {
	Database string
	// OtherDatabases are further ones that have some of the Names, as after a RENAME TABLE across
	// databases.
	OtherDatabases []string
	Shard          string // empty for all shards
	// Verb and Object are the statement's type, such as ALTER and TABLE. If Object is empty,
	// anything may have changed.
	Verb, Object string
	Names        []string
	// Succeeded is true if the statement is known to have run on each of the shards.
	Succeeded bool
	// Origin is the Gateway.ID of the announcing gateway, which is not notified. It may be empty.
	Origin string
	// Phase is set during the cutover of an online schema change. Names then starts with the table.
	Phase Phase
	// AllSwapped is set with Release if every shard is known to have swapped the table.
	AllSwapped bool
	// FurtherTables is how many of the Names after the first a cutover replaces too.
	FurtherTables int
}

// FoundDuplicates is the Verb of a change which says that two shards have the same value of a
// unique key. Gateways then forget on which shards they have seen such values.
const FoundDuplicates = "DUPLICATES"

// Phase is a phase of a cutover.
type Phase string

// ShortTxnTime is the age up to which Drain waits for a transaction.
const ShortTxnTime = 2 * time.Second

// The phases, in order.
const (
	// Drain asks gateways to buffer the new transactions of the database until Release. They
	// answer once its open ones have ended or have reached ShortTxnTime.
	Drain Phase = "drain"
	// BufferWrites is like Buffer, but lets reads pass. It takes its place in a cutover that copies
	// the table, which can last long.
	BufferWrites Phase = "buffer_writes"
	// Buffer asks gateways to buffer statements on the tables, except in open transactions.
	Buffer Phase = "buffer"
	// Swap says that open transactions may no longer use the table.
	Swap Phase = "swap"
	// Release ends the buffering. Succeeded says whether a shard may have swapped the table.
	Release Phase = "release"
)

// The phases of journaled DDL, which also begins with Buffer. Names has all its tables.
const (
	// Hold buffers the statements of open transactions too. None of those has used the tables.
	Hold Phase = "hold"
	// HoldWrites buffers only writes, and rolls back an open transaction that sends one.
	HoldWrites Phase = "hold_writes"
	// Resume ends the buffering. Unlike Release, it lets older transactions use the tables.
	Resume Phase = "resume"
)

// The phases of a movement's cutover. They concern Database and OtherDatabases as a whole, and have
// no Names.
const (
	// PauseTxns is like Drain. It expires unless it is repeated.
	PauseTxns Phase = "pause_transactions"
	// ResumeTxns ends the pause, once the gateway has the routing that the topology has now.
	ResumeTxns Phase = "resume_transactions"
)

// ErrUnconfirmed means that a change was announced, but a gateway did not confirm it in time.
var ErrUnconfirmed = errors.New("a gateway did not confirm the schema change")

// Announce returns once every registered gateway has processed c, or with an error. It waits up to
// five seconds for the gateways. Delivery is best effort. A gateway that misses c learns of the
// change from the SchemaVersions of each shard, or from the servers.
func Announce(ctx context.Context, t *topo.Topo, c SchemaChange) error {
	// Names are in the client's character set, and protobuf accepts only UTF-8. The replacement is
	// not ASCII either, so the receiver still knows that it cannot trust the name.
	valid := func(name string) string { return strings.ToValidUTF8(name, "\uFFFD") }
	request := &busv1.SchemaChange{
		Database: new(valid(c.Database)), Shard: &c.Shard, Verb: &c.Verb, Object: &c.Object,
		Succeeded: &c.Succeeded, Phase: new(string(c.Phase)), AllSwapped: &c.AllSwapped,
		FurtherTables: new(uint32(c.FurtherTables)),
	}
	for _, name := range c.Names {
		request.Names = append(request.Names, valid(name))
	}
	for _, name := range c.OtherDatabases {
		request.OtherDatabases = append(request.OtherDatabases, valid(name))
	}
	b := broadcast{request: request, listWait: listTimeout, replyWait: confirmTimeout}
	if c.Origin != "" {
		b.to = func(g Gateway) bool { return g.ID != c.Origin }
	}
	out, err := b.send(ctx, t)
	if err != nil {
		return err
	}
	if warnings := gather[*busv1.Done](out, nil); len(warnings) > 0 {
		return fmt.Errorf("%w: %w", ErrUnconfirmed, warnings[0])
	}
	return nil
}

// HandleSchemaChanges returns the Handler that passes announcements to apply, in order. A change is
// confirmed when apply returns.
func HandleSchemaChanges(apply func(context.Context, SchemaChange)) Handler {
	h := Handle(func(ctx context.Context, r *busv1.SchemaChange) (*busv1.Done, error) {
		apply(ctx, SchemaChange{
			Database: r.GetDatabase(), Shard: r.GetShard(), Verb: r.GetVerb(), Object: r.GetObject(),
			Names: r.GetNames(), Succeeded: r.GetSucceeded(), Phase: Phase(r.GetPhase()), AllSwapped: r.GetAllSwapped(),
			OtherDatabases: r.GetOtherDatabases(), FurtherTables: int(r.GetFurtherTables()),
		})
		return new(busv1.Done), nil
	})
	// The schema has changed, or the cutover has moved on, whether or not the sender still waits.
	h.late = true
	return h
}
