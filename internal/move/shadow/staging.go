package shadow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// This file gives the consumers of a merged binlog the rows of the target, if no ALTER TABLE can
// compute them from the rows that the consumers have. That is so after a revert has brought back a
// dropped column, for example.
//
// The stream copies the target into a staging table, whose rows the merged binlog includes, and
// repeats each later change of the target there. Clients go on writing meanwhile. The note of the
// swap then tells the consumers to put their staging table in place of the table.

// Stages reports whether the current generation needs a staging table.
func (c Change) Stages() bool {
	return c.GetStaging() != nil && c.GetStaging().GetGeneration() == c.GetGeneration()
}

func (c Change) stagingPrefix() string { return reserved.RevertTablePrefix + c.GetId() + "_" }

// StagingTable returns the name of the current generation's staging table. Each generation has
// another, because the merge can reach the next generation on one shard before it has written the
// last swap.
func (c Change) StagingTable() string {
	return c.stagingPrefix() + strconv.FormatUint(uint64(c.GetGeneration()), 10)
}

// KeepsOriginals reports whether the table that does not serve has values that the serving one
// lacks, such as those of a dropped column. harmless names the columns whose update loses none of
// them. conn is a session on any shard of the change.
func KeepsOriginals(ctx context.Context, conn *client.Conn, c Change) (keeps bool, harmless []string, _ error) {
	if c.GetGeneration() <= 1 || c.Moves() {
		return false, nil, nil
	}
	p, err := loadPlan(ctx, conn, c)
	if err != nil {
		return false, nil, err
	}
	for _, x := range p.mapped {
		// The caller may have the name from either definition. A stream finds the values by a key.
		if x.from.Name == x.to.Name && !slices.Contains(p.lossy, x) && !p.isInKey(x, nil) {
			harmless = append(harmless, x.from.Name)
		}
	}
	return p.keep, harmless, nil
}

// NeedsStaging reports whether the next swap may leave other rows or constraints than a statement
// would give a replica. It is false for the first cutover, which the submitted statement describes.
func NeedsStaging(ctx context.Context, conn *client.Conn, c Change) (bool, error) {
	if c.GetGeneration() <= 1 || c.Moves() {
		return false, nil
	}
	p, err := loadPlan(ctx, conn, c)
	if err != nil {
		return false, err
	}
	if p.keep || c.Forward() {
		return p.keep, nil
	}
	s, err := c.statement(conn)
	if err != nil {
		return false, err
	}
	revert, err := (&Cutover{Change: c, Conn: conn}).describeRevert(ctx)
	// describeRevert omits constraints.
	changesConstraints := s.ChangesForeignKeys || len(s.Constraints) > 0 ||
		len(parse.ElementsOf[*parse.CheckDef](s.Stmt.Elements())) > 0
	// ALTER TABLE would replace a 0 in a column that becomes AUTO_INCREMENT again.
	renumbers := slices.ContainsFunc(p.copied, func(x pair) bool { return x.to.AutoIncrement && !x.from.AutoIncrement })
	// describeRevert renames columns first, when an added one may still have an old name.
	namesMayClash := len(s.Renamed) > 0 && len(s.Stmt.AddedColumns()) > 0
	alterDiffers := changesConstraints || renumbers || namesMayClash
	return alterDiffers || !revert.isComplete, err
}

// stagingLayout divides the target's definition between the staging table and the statements that
// complete it at the swap.
type stagingLayout struct {
	// create is the CREATE TABLE statement. The table has no unique keys, because each shard's copy
	// lags by another time: a value that has moved between shards can be in both copies for a
	// while. It has no partitions, which may rotate meanwhile, and no constraints, whose names the
	// table that it replaces may have.
	create string
	// keys and checks are clauses of ALTER TABLE. partitioning is a PARTITION BY clause, or "".
	keys, checks []string
	partitioning string
}

// layOutStaging returns the layout for the target's definition, which is the text of SHOW CREATE
// TABLE.
func (c Change) layOutStaging(definition string, mariaDB bool) (l stagingLayout, _ error) {
	d, err := ddl.ParseDefinition(definition)
	if err != nil {
		return l, err
	}
	var elements []string
	for i, element := range d.Elements {
		switch e := element.(type) {
		case *parse.ForeignKeyDef: // a helper table has none, except during a swap
		case *parse.CheckDef:
			name := e.Name.Name
			if suffix, isGenerated := strings.CutPrefix(name, c.Target()+"_chk_"); isGenerated {
				name = c.GetTable() + "_chk_" + suffix
			}
			l.checks = append(l.checks, "ADD CONSTRAINT "+value.Ident(name)+" "+d.Through(e.Definition))
		case *parse.IndexDef:
			if !e.Unique() {
				elements = append(elements, d.Through(e))
				continue
			}
			// A plain index takes the key's place, so that the stream and the replicas can find
			// rows. MariaDB has no plain form of a key on a hash or on a period.
			isHashed := mariaDB && e.Kind == "UNIQUE" && strings.EqualFold(e.Options.Value("USING"), "HASH")
			hasPeriod := slices.ContainsFunc(e.Parts, func(part parse.KeyPart) bool { return part.WithoutOverlaps })
			if !isHashed && !hasPeriod {
				name := value.Ident(reserved.HelperTablePrefix + "key_" + strconv.Itoa(i))
				elements = append(elements, "KEY "+name+" "+d.Text[e.PartsSpan.Start:e.PartsSpan.End])
				l.keys = append(l.keys, "DROP KEY "+name)
			}
			l.keys = append(l.keys, "ADD "+d.Through(e))
		default:
			elements = append(elements, d.Through(e))
		}
	}
	unpartitioned := d.WithoutPartitioning()
	l.partitioning = d.Text[len(unpartitioned):]
	l.create = "CREATE TABLE " + value.Ident(c.StagingTable()) + " (\n  " + strings.Join(elements, ",\n  ") + "\n)" +
		unpartitioned[d.ElementsSpan.End:]
	return l, nil
}

// readStagingLayout needs a session with the settings of move.SessionSQL.
func readStagingLayout(ctx context.Context, conn *client.Conn, c Change) (stagingLayout, error) {
	definition, err := tabledef.ReadDefinition(ctx, conn, c.GetDatabase(), c.Target())
	if err != nil {
		return stagingLayout{}, err
	}
	return c.layOutStaging(definition, conn.IsMariaDB())
}

// stagingNote returns the note with which all shards report one step for the staging table. The
// statements are for a session in UTC.
func (c Change) stagingNote(step, sql string) ddlnote.Note {
	return ddlnote.Note{
		Scope: ddlnote.ScopeOf(len(c.GetShards())), ID: c.StagingTable() + " " + step,
		Subject:  &ddlnote.Subject{Database: c.GetDatabase(), Table: c.StagingTable()},
		Database: c.ClientDatabase(), TimeZone: "+00:00", SQL: [][]byte{[]byte(sql)},
	}
}

// AbandonStaging tells the consumers to drop the staging table of a generation that ends without a
// swap. All shards must call it, each after Cutover.Remove has stopped its stream.
func (c Change) AbandonStaging(ctx context.Context, conn *client.Conn) error {
	note := c.stagingNote("drop", "DROP TABLE IF EXISTS "+value.Ident(c.StagingTable()))
	// Servers log DROP TABLE without its comments, and the session's account may not run
	// ddlnote.Note.Carrier. So a table is created only to carry the note.
	carrier := c.qualified(c.helper(droppedSide))
	return conn.ExecAll(ctx, note.On(c.tag()+"CREATE TABLE "+carrier+" (id int PRIMARY KEY)"),
		"DROP TABLE "+carrier)
}

// dropStagingTables drops the change's staging tables on this server, except the one named kept.
func (c Change) dropStagingTables(ctx context.Context, conn *client.Conn, kept string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(c.GetDatabase())+" AND ("+flavor.HasPrefixSQL("table_name", c.stagingPrefix())+
		" OR table_name = "+value.String(c.helper(droppedSide))+") ORDER BY table_name <> "+
		value.String(c.helper(droppedSide)))
	if err != nil {
		return err
	}
	// The merged binlog would include the DROP TABLE of a staging table, perhaps before another
	// shard has logged its last rows. It omits that of any other helper table.
	dropped := c.qualified(c.helper(droppedSide))
	for _, r := range rows {
		name := r[0].String()
		if name == kept {
			continue
		}
		statements := []string{"DROP TABLE IF EXISTS " + dropped}
		if name != c.helper(droppedSide) {
			statements = slices.Insert(statements, 0, c.tag()+"RENAME TABLE "+c.qualified(name)+" TO "+dropped)
		}
		if err := conn.ExecAll(ctx, statements...); err != nil {
			return fmt.Errorf("drop table %s: %w", name, err)
		}
	}
	return nil
}

// prepareStaging drops the staging tables of earlier generations, and looks for that of this one.
func (s *stream) prepareStaging(ctx context.Context) (err error) {
	if s.GetGeneration() <= 1 {
		return nil
	}
	if err := s.dropStagingTables(ctx, s.conn, s.StagingTable()); err != nil || !s.Stages() {
		return err
	}
	s.hasStagingTable, err = applier.TableExists(ctx, s.conn, s.GetDatabase(), s.StagingTable())
	s.stageIfNeeded()
	return err
}

// stageIfNeeded keeps the stream from being ready while the staging table lacks rows.
func (s *stream) stageIfNeeded() {
	if s.progress.Phase == Ready && s.Stages() && !s.progress.Staged {
		s.progress.enter(Stage)
	}
}

// logsStagedRows reports whether this shard fills its staging table. Only one shard does that for a
// reference table, because a consumer needs each row once.
func (s *stream) logsStagedRows() bool {
	return s.hasStagingTable && slices.Contains(s.GetStaging().GetShards(), s.Shard)
}

func (s *stream) createStagingTable(ctx context.Context) error {
	// The stream's own sessions have another time zone and sql_mode.
	conn, err := s.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	l, err := readStagingLayout(ctx, conn, s.Change)
	if err != nil {
		return err
	}
	if err := conn.ExecAll(ctx, "USE "+value.Ident(s.GetDatabase()),
		s.stagingNote("create", l.create).On(s.tag()+l.create)); err != nil {
		return fmt.Errorf("create table %s for the merged binlog: %w", s.StagingTable(), err)
	}
	s.hasStagingTable = true
	return nil
}

// stageChunk copies the next chunk of the target into the staging table.
func (s *stream) stageChunk(ctx context.Context) error {
	if !s.hasStagingTable {
		if err := s.createStagingTable(ctx); err != nil {
			return err
		}
	}
	chunks := []*chunkJob{{}} // a chunk without an end completes the phase
	if s.logsStagedRows() {
		t := s.plan.scanTarget
		stage := func(ctx context.Context, conn *client.Conn, ch *chunkJob) error {
			inChunk := func(alias string) string { return t.RangeCondition(alias, ch.Range) }
			return s.transact(ctx, conn, func() error { return conn.ExecAll(ctx, s.stageSQL(inChunk)...) })
		}
		// Several sessions would deadlock, since a DELETE also locks rows beyond its range.
		var err error
		if chunks, err = s.forChunks(ctx, s.conns[:1], t, stage); err != nil {
			return err
		}
	}
	for _, ch := range chunks {
		s.progress.advance(ch.Upto, ch.rows, Ready)
	}
	s.progress.Staged = s.progress.Phase == Ready
	return nil
}

// stageKeys makes the staging table equal to the target for some keys. It must run in the
// transaction that has changed those rows of the target.
func (s *stream) stageKeys(ctx context.Context, keys []move.Key) error {
	if !s.logsStagedRows() {
		return nil
	}
	return s.conn.ExecAll(ctx, s.stageSQL(func(alias string) string { return s.plan.inTarget(alias, keys) })...)
}

// stageSQL returns the statements that replace rows of the staging table by those of the target.
// selects returns the condition for those rows in a table with the given alias.
func (s *stream) stageSQL(selects func(alias string) string) []string {
	var names []string
	for _, c := range s.plan.target.Definition.Columns {
		if c.Generated == "" {
			names = append(names, c.Name)
		}
	}
	staging := s.qualified(s.StagingTable())
	list := move.IdentList(names)
	return []string{
		"DELETE FROM " + staging + " WHERE " + selects(staging),
		// IGNORE admits a zero date, whatever the sql_mode. It skips no row, since there are no
		// keys.
		"INSERT IGNORE INTO " + staging + " (" + list + ") SELECT " + list + " FROM " + s.plan.target.String() +
			" t WHERE " + selects("t"),
	}
}

// describeReplacement returns the statements with which a consumer puts its staging table in place
// of the table. The consumer runs them without foreign key checks, so the keys of the table's
// children stay, and refer to the new table afterward.
func (c *Cutover) describeReplacement(ctx context.Context) (statements []string, _ error) {
	l, err := readStagingLayout(ctx, c.Conn, c.Change)
	if err != nil {
		return nil, err
	}
	children, err := loadChildKeys(ctx, c.Conn, c.Change)
	if err != nil {
		return nil, err
	}
	_, foreignKeys, err := c.foreignKeys()
	if err != nil {
		return nil, err
	}
	// Only a rename in the old table changes the names in the children's keys.
	var renames []string
	for _, child := range children {
		for i, to := range c.receivingNames(child.Key.ParentColumns) {
			if from := child.Key.ParentColumns[i]; from != to {
				renames = append(renames, "RENAME COLUMN "+value.Ident(from)+" TO "+value.Ident(to))
			}
		}
	}
	slices.Sort(renames)
	constraints := l.checks
	for _, clause := range slices.Concat(clausesOf(foreignKeys), c.GetStaging().GetRemoteForeignKeys()) {
		constraints = append(constraints, "ADD "+clause)
	}

	table, staging := value.Ident(c.GetTable()), value.Ident(c.StagingTable())
	statements = []string{"ALTER TABLE " + staging + " " + strings.Join(l.keys, ", ") + l.partitioning}
	if len(renames) > 0 {
		statements = append(statements, "ALTER TABLE "+table+" "+strings.Join(slices.Compact(renames), ", "))
	}
	statements = append(statements, "DROP TABLE "+table, "RENAME TABLE "+staging+" TO "+table)
	if len(constraints) > 0 {
		statements = append(statements, "ALTER TABLE "+table+" "+strings.Join(constraints, ", "))
	}
	return statements, nil
}

// logTriggers gives the consumers the triggers that they have dropped with the replaced table. Each
// needs a note of its own, because a note's statements have the settings of the logged one. The
// merge ignores a note that a later attempt repeats.
func (c *Cutover) logTriggers(ctx context.Context, d *dependents) error {
	if d.SwapNote == nil {
		return nil
	}
	for i, t := range d.Triggers {
		note := *d.SwapNote
		note.ID += " trigger " + strconv.Itoa(i)
		note.SQL = [][]byte{t.withDatabaseRenamed(c.GetDatabase(), note.Database)}
		// The statement changes nothing. Without the database's name it is ASCII, and so means the
		// same in the trigger's character set.
		carrier := note.On(c.relatedTag() + "ALTER TABLE " + d.Previous)
		if err := c.retryLocking(ctx, true, []string{d.Previous}, func() error {
			return cmp.Or(c.Conn.ExecAll(ctx, t.settingsSQL(), carrier), c.Conn.ExecAll(ctx, move.SessionSQL()...))
		}); err != nil {
			return err
		}
	}
	return nil
}
