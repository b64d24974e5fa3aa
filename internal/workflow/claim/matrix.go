package claim

import (
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// Mode is what an operation does to the data of a claim. The values are stored.
type Mode string

// The modes that operations hold.
const (
	// Reshards moves everything on some shards to others.
	Reshards Mode = "reshards"
	// SwitchesShards is a reshard that is switching or reversing its traffic, from the first check
	// onward. It gets this claim at once, and then waits until RetiresShards has no conflicts.
	SwitchesShards Mode = "switches shards"
	// PinsShards needs some shards to stay as they are.
	PinsShards Mode = "pins shards"
	// MovesDatabase gives a database another home.
	MovesDatabase Mode = "moves database"
	// Imports replicates a database from or to an external server.
	Imports Mode = "imports"
	// MovesTables copies tables to another database or shard, which then serves them.
	MovesTables Mode = "moves tables"
	// Places changes the placement of a table.
	Places Mode = "places"
	// MayMoveBack is the revert window of Places, which has no streams.
	MayMoveBack Mode = "may move back"
	// Alters fills a shadow table that has another definition.
	Alters Mode = "alters"
	// MayRevert is the revert window of Alters, which keeps the other table current.
	MayRevert Mode = "may revert"
	// Feeds reads the changes of a table for a materialized query.
	Feeds Mode = "feeds"
	// Fills writes the result of a materialized query.
	Fills Mode = "fills"
	// Spreads creates a compact database on all shards.
	Spreads Mode = "spreads"
	// Defines is a statement that changes the definition of an object.
	Defines Mode = "defines"
	// RunsDDL is a statement that some shards of a database may have run and others not.
	RunsDDL Mode = "runs DDL"
	// CutsOver blocks writes to switch traffic; see Cutover.
	CutsOver Mode = "cuts over"
	// Restores copies a table or a database from a backup into live shards.
	Restores Mode = "restores"
	// Untrashes brings tables back from the trash.
	Untrashes Mode = "untrashes"
	// BacksUp copies servers.
	BacksUp Mode = "backs up"
	// VerifiesBackup restores a backup into scratch servers, which the agents run.
	VerifiesBackup Mode = "verifies backup"
	// Batches deletes or updates the rows of a table in many transactions.
	Batches Mode = "batches"
	// Uses only needs a database to exist.
	Uses Mode = "uses"
)

// The modes that are only checked, because the work is brief or gives way to whatever comes later.
const (
	// Drops drops a database.
	Drops Mode = "drops"
	// DefinesAtHome is a statement that redefines an unsharded table of a spread database.
	DefinesAtHome Mode = "defines at home"
	// StartsLog enables the merged binlog of a keyspace.
	StartsLog Mode = "starts log"
	// EditsShard deletes a shard, or changes whether it serves.
	EditsShard Mode = "edits shard"
	// Restarts restarts or replaces a healthy tablet, to apply a change of the cluster file.
	Restarts Mode = "restarts"
	// RetiresShards takes the writes away from shards whose rows a reshard has copied.
	RetiresShards Mode = "retires shards"
	// CopiesSchema reads the definitions of a database after a barrier has stopped new DDL.
	CopiesSchema Mode = "copies schema"
	// AddsIndex gives a table a global index for which a client waits.
	AddsIndex Mode = "adds index"
	// RepairsIndex is AddsIndex on the initiative of a control node.
	RepairsIndex Mode = "repairs index"
	// WritesIndexes fills or publishes index tables.
	WritesIndexes Mode = "writes indexes"
	// TidiesIndexes creates, publishes or drops index tables on the initiative of a control node.
	TidiesIndexes Mode = "tidies indexes"
)

// Answer is what happens to an operation that wants a claim. A greater one is stricter.
type Answer uint8

// The answers, each with its symbol in the matrix.
const (
	// Allow (.) lets both run.
	Allow Answer = iota
	// Yield (Y) makes the holder give way: the new operation completes it first.
	Yield
	// WaitWhileBusy (B) is Wait while the holder runs an operation, and Allow while it is idle.
	WaitWhileBusy
	// WaitUntilQuiet (Q) is WaitWhileBusy, and waits for QuietTime more.
	WaitUntilQuiet
	// Wait (W) delays the new operation, for as long as its own limit permits.
	Wait
	// Refuse (R) fails the new operation, because the holder may stay for days.
	Refuse

	symbols = ".YBQWR"
)

// QuietTime is how long automatic work leaves a workflow alone after an operation of it. Scripts
// run one operation after the other, and the work would delay the next.
const QuietTime = time.Minute

// column is a mode that can be held, with the words between the holder and the path in a message.
type column struct {
	mode   Mode
	phrase string
}

var columns = []column{
	{Reshards, "is resharding"},                        // Rs
	{PinsShards, "relies on the layout of"},            // Pn
	{MovesDatabase, "is moving"},                       // MD
	{Imports, "is importing"},                          // Im
	{MovesTables, "is moving"},                         // MT
	{Places, "is changing the placement of"},           // Pl
	{MayMoveBack, "can still revert the placement of"}, // PW
	{Alters, "is altering"},                            // Al
	{MayRevert, "can still revert"},                    // AW
	{Feeds, "materializes a query of"},                 // Fe
	{Fills, "maintains"},                               // Fi
	{Spreads, "is preparing all shards for"},           // Sp
	{Defines, "is changing the definition of"},         // Df
	{RunsDDL, "is running DDL in"},                     // DD
	{CutsOver, "is switching the traffic of"},          // CO
	{Restores, "is restoring"},                         // Re
	{Untrashes, "is restoring"},                        // Un
	{BacksUp, "is backing up"},                         // Bk
	{Uses, "is using"},                                 // Us
	{SwitchesShards, "is switching the traffic of"},    // Sw
	{VerifiesBackup, "is verifying a backup of"},       // Vb
	{Batches, "is running a batched statement on"},     // Ba
}

// matrix has a row for the wanted mode, and a column for the held one. docs/design/claims.md gives
// the reasons. After a change, run the tests of this package with -rewrite to update the
// manual.
var matrix = map[Mode]string{
	//               Rs Pn MD Im MT Pl PW Al AW Fe Fi Sp Df DD CO Re Un Bk Us Sw Vb Ba
	Reshards:       "R  R  R  R  R  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	PinsShards:     "R  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	MovesDatabase:  "R  .  R  R  R  R  .  .  .  R  R  W  .  .  .  .  W  .  .  .  .  .",
	Imports:        "R  .  R  R  R  R  .  R  R  R  R  W  .  .  .  .  .  .  .  .  .  R",
	MovesTables:    "R  .  R  R  R  R  .  R  R  R  R  W  .  .  .  .  .  .  .  .  .  R",
	Places:         "R  .  R  R  R  R  Y  R  Y  R  R  .  W  .  .  .  .  .  .  .  .  .",
	MayMoveBack:    ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Alters:         ".  .  .  R  R  R  Y  R  Y  .  R  W  W  .  .  .  W  .  .  W  .  .",
	MayRevert:      ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Feeds:          ".  .  R  R  R  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Fills:          ".  .  R  R  R  R  .  R  R  .  R  .  .  .  .  .  .  .  .  .  .  .",
	Spreads:        ".  .  R  R  R  .  .  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Defines:        ".  .  .  .  .  B  .  .  .  .  .  .  W  .  .  .  W  .  .  .  .  .",
	RunsDDL:        ".  .  .  .  .  .  .  .  .  .  .  .  .  .  W  .  .  .  .  .  .  .",
	CutsOver:       ".  .  .  .  .  .  .  .  .  .  .  .  .  W  .  .  W  .  .  .  .  .",
	Restores:       ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  R  .  .  .  .  .  R",
	Untrashes:      ".  .  .  .  .  .  .  B  .  .  .  .  W  .  W  .  W  .  .  .  .  R",
	BacksUp:        ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Uses:           ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	SwitchesShards: ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	VerifiesBackup: ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Batches:        ".  .  .  R  R  .  .  .  .  .  .  .  .  .  .  R  W  .  .  .  .  .",
	Drops:          ".  .  R  R  R  R  Y  R  Y  R  R  W  W  W  .  R  W  .  W  .  .  R",
	DefinesAtHome:  ".  .  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	StartsLog:      ".  .  .  .  .  .  .  B  .  .  .  .  .  .  .  .  W  .  .  .  .  .",
	EditsShard:     "R  R  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	Restarts:       ".  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  W  .  .  W  .",
	RetiresShards:  ".  .  .  .  .  .  .  W  Y  .  .  .  .  .  .  .  .  .  .  .  .  .",
	CopiesSchema:   ".  .  .  .  .  .  .  .  .  .  .  .  .  W  .  .  .  .  .  .  .  .",
	AddsIndex:      ".  .  .  B  B  B  B  B  B  .  B  .  W  .  .  .  .  .  .  .  .  .",
	RepairsIndex:   "W  .  .  Q  Q  Q  B  B  B  .  Q  .  W  .  .  .  .  .  .  .  .  .",
	WritesIndexes:  "B  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .",
	TidiesIndexes:  "Q  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  .  W  .  .  .  .",
}

const cellWidth = 3

func columnOf(m Mode) int {
	return slices.IndexFunc(columns, func(c column) bool { return c.mode == m })
}

// CanBeHeld reports whether a mode has a column in the matrix. The others are only checked.
func (m Mode) CanBeHeld() bool { return columnOf(m) >= 0 }

// Decide returns the cell of the matrix. A mode of a later release is not known to be safe beside
// anything, so the answer for it is Refuse.
func Decide(wanted, held Mode) Answer {
	row, at := matrix[wanted], columnOf(held)
	if row == "" || at < 0 {
		return Refuse
	}
	return Answer(strings.IndexByte(symbols, row[cellWidth*at]))
}

// given resolves an answer that depends on the state of the holder.
func (a Answer) given(h *workflowv1.Holder, now time.Time) Answer {
	switch {
	case a != WaitWhileBusy && a != WaitUntilQuiet:
		return a
	case h.GetIdleSince() == nil, a == WaitUntilQuiet && now.Sub(h.GetIdleSince().AsTime()) < QuietTime:
		return Wait
	}
	return Allow
}
