package ddljournal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file chooses the shard that runs a statement first. If the statement would fail on any
// shard, it must be one of those. The client then gets the server's own error for its own
// statement, and nothing has to be undone.

// choice is the shard that decides.
type choice struct {
	*target
	// isDoomed is true if the statement is expected to fail there.
	isDoomed bool
}

// chooseFirst needs the definitions and the connections of all targets of the client's statement.
func (j *job) chooseFirst(ctx context.Context) (choice, error) {
	targets := j.targets[0]
	home := targets[max(0, slices.Index(shardsOf(targets), j.plan.Home))]
	for _, t := range append([]*target{home}, targets...) {
		if t.lacksPrecondition() {
			return choice{t, true}, nil
		}
	}
	if len(targets) == 1 {
		return choice{target: home}, nil
	}

	src := parse.NewSource(home.SQL, j.plan.Mode)
	tree, err := parse.Parse(home.SQL, j.plan.Mode)
	x := ddl.Of(tree)
	if err != nil || x == nil {
		return choice{}, errcode.New(errcode.InternalFault, "the statement for the servers is not DDL")
	}
	if !ddl.AltersTable(x) {
		usesColumns := x.Query != nil || x.Object == "TRIGGER" && x.Verb == "CREATE"
		if table := differingColumns(targets, x.Object == "TRIGGER"); usesColumns && table != "" {
			return choice{}, errcode.New(errcode.DDLUnprovable, table, differsHint)
		}
		return choice{target: home}, nil
	}

	// The empty copies of an unsharded table follow its home, whatever they are like.
	table := home.Objects[0]
	differs := table.Home == "" && slices.ContainsFunc(targets, func(t *target) bool {
		return t.definitions[0].text != home.definitions[0].text
	})
	// repairCopies would have to replace a locked table on another connection.
	if j.holdsLocks() && table.Home != "" && slices.ContainsFunc(targets, func(t *target) bool {
		return t.definitions[0].exists() && !slices.Equal(t.definitions[0].columns(), home.definitions[0].columns())
	}) {
		return choice{}, errcode.New(errcode.Unsupported, "changing a table with outdated copies under LOCK TABLES",
			"run UNLOCK TABLES first")
	}
	filled, err := j.filledTargets(ctx)
	if err != nil {
		return choice{}, err
	}
	candidates := filled
	switch {
	case differs:
		candidates = targets
	case len(filled) == 0:
		return choice{target: home}, nil
	// A statement that reads no rows can still fail because there are some, as for a new date
	// column without a default.
	case len(filled) == 1, j.plan.SameRows, j.plan.Cost == costMetadata:
		return choice{target: filled[0]}, nil
	}

	trial := ddl.TrialOf(src, x, j.plan.ChecksKeys)
	if trial.Obstacle != "" && len(filled) > 0 {
		return choice{}, errcode.New(errcode.DDLUnprovable, table.Name, trial.Obstacle)
	}
	doomed, err := j.tryAll(ctx, trial, candidates, filled)
	switch {
	case err != nil:
		return choice{}, err
	case doomed != nil:
		return choice{doomed, true}, nil
	case !differs || !trial.IsPartial:
		return choice{target: home}, nil
	case !differOnlyInRedundantIndexes(targets, x):
		return choice{}, errcode.New(errcode.DDLUnprovable, table.Name, differsHint)
	}
	// A statement that drops the index of a foreign key fails only where no other can serve.
	return choice{target: slices.MinFunc(targets, func(a, b *target) int {
		return cmp.Compare(len(a.definitions[0].table.Elements), len(b.definitions[0].table.Elements))
	})}, nil
}

// differOnlyInRedundantIndexes reports whether all targets have a base table, which is the same but
// for indexes that others cover. dropReplacedIndexes says where those come from.
func differOnlyInRedundantIndexes(targets []*target, x *parse.DDLStmt) bool {
	var texts []string
	for _, t := range targets {
		def := t.definitions[0].table
		if def == nil {
			return false
		}
		texts = append(texts, def.WithoutRedundantIndexes(x))
	}
	return len(slices.Compact(texts)) == 1
}

const differsHint = "its definition differs between the shards; see pelorus schema diff"

// lacksPrecondition reports whether the statement must fail because an object exists or is missing.
func (t *target) lacksPrecondition() bool {
	for i, o := range t.Objects {
		exists := t.definitions[i].exists()
		// Stored code can create an unsharded table on its home alone. The copies are made later.
		isCopy := o.Home != "" && o.Home != t.shard
		isInTheWay := o.MustExist == fact.False && exists
		isMissing := o.MustExist == fact.True && !exists && !isCopy
		if isInTheWay || isMissing {
			return true
		}
	}
	return false
}

// dropLeftCopies drops the empty copies of an unsharded table that its home no longer has, if the
// statement needs the table's name. Stored code leaves them behind, because it runs DROP TABLE on
// the home alone. It returns errStale if it has dropped any: the plan has assumed that the table
// exists.
func (j *job) dropLeftCopies(ctx context.Context) error {
	main := j.plan.main()
	if j.first == nil {
		return nil
	}
	var dropped []name
	for i, o := range main.Objects {
		needsName := o.MustExist == fact.False || o.MustExist == fact.Unknown && main.Verb == "CREATE"
		if !o.IsTarget || o.Kind != ddl.TableKind || !needsName {
			continue
		}
		table := name{o.Database, o.Name}
		o.Home = j.first.planned.homeOf(table, true)
		home := slices.Index(main.Shards, o.Home)
		if home < 0 || j.targets[0][home].definitions[i].exists() {
			continue
		}
		copies := slices.DeleteFunc(slices.Clone(j.targets[0]), func(t *target) bool {
			return t.definitions[i].table == nil
		})
		if len(copies) == 0 {
			continue
		}
		counts, err := countRows(ctx, j.cluster, o.Database, shardsOf(copies), []string{o.Name}, 1)
		if err != nil {
			return err
		}
		if slices.Max(counts) > 0 { // it is no copy, and the statement reports that the table exists
			continue
		}
		if err := eachTarget(copies, func(t *target) error {
			_, _, err := j.replaceCopy(ctx, t, o)
			return err
		}); err != nil {
			return err
		}
		dropped = append(dropped, table)
	}
	if len(dropped) == 0 {
		return nil
	}
	j.announceTables(ctx, dropped)
	return fmt.Errorf("%w: only copies of table %s were left", errStale, dropped[0])
}

// differingColumns returns a table that a statement reads, or else also one that it changes, whose
// columns differ between the shards. It returns "" if there is none.
func differingColumns(targets []*target, withTargets bool) string {
	for i, o := range targets[0].Objects {
		if o.Home != "" || o.IsTarget && !withTargets {
			continue
		}
		columns := targets[0].definitions[i].columns()
		if slices.ContainsFunc(targets, func(t *target) bool {
			return !slices.Equal(t.definitions[i].columns(),
				columns)
		}) {
			return o.Name
		}
	}
	return ""
}

// filledTargets returns the targets with rows on which the statement can fail.
func (j *job) filledTargets(ctx context.Context) (filled []*target, _ error) {
	if !j.plan.ReadsRows && !j.plan.NeedsEmptyTable {
		return nil, nil
	}
	main := j.plan.main()
	var tables []string
	for _, o := range main.Objects {
		if o.IsTarget && o.IsTable && o.Database == main.Database {
			tables = append(tables, o.Name)
		}
	}
	counts, err := countRows(ctx, j.cluster, main.Database, main.Shards, tables, 1)
	for i, t := range j.targets[0] {
		if counts[i] > 0 {
			filled = append(filled, t)
		}
	}
	return filled, err
}

// errOrphan is the failure of a trial that has found a row without a parent.
var errOrphan = errors.New("a row has no parent")

// errZeroDate is the failure of a trial that passes once zero dates are allowed.
var errZeroDate = errors.New("a row has a zero date")

// tryAll runs a trial on the candidates, with the rows of those that are filled. It returns one on
// which the trial has failed, or nil.
func (j *job) tryAll(ctx context.Context, trial *ddl.Trial, candidates, filled []*target) (*target, error) {
	failures := make([]error, len(candidates))
	err := fanout.All(fanout.Shards, shardsOf(candidates), func(i int, _ string) (err error) {
		t := candidates[i]
		failures[i], err = t.try(ctx, trial, slices.Contains(filled, t))
		return err
	})
	if err != nil {
		return nil, err
	}
	i, isProven := likeliestFailure(failures)
	switch {
	case i < 0:
		return nil, nil
	case !isProven:
		return nil, errcode.New(errcode.DDLUnprovable, candidates[i].Objects[0].Name, rowdata.Sprintf(
			"rows on several shards violate a CHECK constraint, or a generated column fails for them (%s); "+
				"correct those rows first", rowdata.Message(failures[i])))
	}
	return candidates[i], nil
}

// copyFailure is the failure of a trial that the statement itself may not have. A trial always
// copies the table, which checks all values and computes all generated columns again, whereas the
// statement may work in place. The trial has stopped there, so a later row can have a real failure.
type copyFailure struct{ error }

func (f copyFailure) Unwrap() error { return f.error }

// likeliestFailure returns the position of the trial whose shard must run the statement first, or
// -1 if all have passed. isProven is false if the statement could succeed there and fail on
// another.
func likeliestFailure(failures []error) (position int, isProven bool) {
	isDoubtful := func(err error) bool {
		_, is := errors.AsType[copyFailure](err)
		return is
	}
	isConstraint := func(err error) bool {
		return errors.Is(err, errOrphan) || errno.InClass(err, errno.ClassConstraint)
	}
	isZeroDate := func(err error) bool { return errors.Is(err, errZeroDate) }
	isOther := func(err error) bool { return err != nil && !isZeroDate(err) }
	for _, isRelevant := range []func(error) bool{isConstraint, isAboutRows, isOther} {
		isCertain := func(err error) bool { return isRelevant(err) && !isDoubtful(err) }
		if i := slices.IndexFunc(failures, isCertain); i >= 0 {
			return i, true
		}
	}
	// If the statement works in place on the only such shard, it does so on the others too.
	if i := slices.IndexFunc(failures, isDoubtful); i >= 0 {
		return i, !slices.ContainsFunc(failures[i+1:], isDoubtful)
	}
	return slices.IndexFunc(failures, isZeroDate), true
}

// classify returns a failure of the trial's ALTER TABLE, as a copyFailure if it may be one.
func classify(ctx context.Context, c *Conn, trial *ddl.Trial, failure error) (classified, err error) {
	if errno.Is(failure, errno.DuplicateEntry) { // each algorithm checks a new key
		return failure, nil
	}
	isAboutValues := isAboutRows(failure) || errno.InClass(failure, errno.ClassConstraint)
	if isAboutValues && trial.MayHideFailure() {
		return copyFailure{failure}, nil
	}
	// The rows may not even fit their current definition.
	err = execWithZeroDates(ctx, c, "ALTER TABLE "+ddl.TrialTable+" FORCE")
	if isRefusal(err) {
		return copyFailure{failure}, nil
	}
	return failure, err
}

func isAboutRows(err error) bool {
	return errno.Is(err, errno.CheckViolated, errno.RowTooLarge) ||
		errno.InClass(err, errno.ClassData, errno.ClassWarning)
}

// try runs a trial with the client's account, and returns its failure. err means that the trial has
// no result.
func (t *target) try(ctx context.Context, trial *ddl.Trial, withRows bool) (failure, err error) {
	def := t.definitions[0].table
	if def == nil { // the statement itself reports a view or a damaged table
		return nil, nil
	}
	c := t.conn
	if c.Watch != nil {
		defer c.Watch()()
	}
	unprovable := func(err error) error {
		if !isRefusal(err) {
			return err
		}
		return errcode.New(errcode.DDLUnprovable, def.Name.Name.Name,
			rowdata.Sprintf("a trial on a temporary copy is not possible (%s)", rowdata.Message(err)))
	}
	// The connection may be the session's own. With autocommit off, a transaction would keep its
	// metadata locks. COMMIT keeps those of LOCK TABLES.
	defer func() {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		if failed := c.ExecAll(cleanup,
			"COMMIT AND NO CHAIN NO RELEASE", "DROP TEMPORARY TABLE IF EXISTS "+ddl.TrialTable); failed != nil {
			t.disconnect(false)
			err = cmp.Or(err, failed)
		}
	}()

	if trial.AltersCopy() {
		if err := t.makeCopy(ctx, trial, def, withRows); err != nil {
			return nil, unprovable(err)
		}
	}
	if sql := trial.AlterSQL(def); sql != "" {
		_, err := c.Exec(ctx, sql)
		// A zero date that the table has had for years must not hide a later row's failure.
		if errno.Is(err, errno.TruncatedValue) {
			failure = errZeroDate
			err = execWithZeroDates(ctx, c, sql)
		}
		if isRefusal(err) {
			return classify(ctx, c, trial, err)
		}
		if err != nil {
			return nil, err
		}
	}
	if !withRows {
		return failure, nil
	}
	for _, sql := range trial.OrphanSQL() {
		_, rows, err := c.QueryAll(ctx, sql)
		switch {
		case len(rows) > 0:
			return errOrphan, nil
		case errno.Is(err, errno.BadField, errno.NoSuchTable): // the key itself is wrong
			return err, nil
		case err != nil:
			return nil, unprovable(err)
		}
	}
	return failure, nil
}

// execWithZeroDates runs a statement without the parts of sql_mode that forbid zero dates.
func execWithZeroDates(ctx context.Context, c *Conn, sql string) error {
	_, rows, err := c.QueryAll(ctx, "SELECT CAST(@@session.sql_mode AS BINARY) LIMIT 1")
	if err != nil {
		return err
	}
	own := rows[0][0].String()
	modes := slices.DeleteFunc(strings.Split(own, ","), func(mode string) bool {
		return slices.Contains([]string{"NO_ZERO_DATE", "NO_ZERO_IN_DATE", "TRADITIONAL"}, mode)
	})
	err = c.ExecAll(ctx, "SET SESSION sql_mode = "+value.String(strings.Join(modes, ",")), sql)
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if _, failed := c.Exec(cleanup, "SET SESSION sql_mode = "+value.String(own)); failed != nil {
		_ = c.Kill() // it must not serve the session with other settings
		return fmt.Errorf("restore sql_mode after a trial: %s", failed.Error())
	}
	return err
}

// makeCopy creates the temporary table of a trial.
func (t *target) makeCopy(ctx context.Context, trial *ddl.Trial, def *ddl.Definition, withRows bool) (err error) {
	c := t.conn
	_, settings, err := c.QueryAll(ctx,
		"SELECT @@session.sql_mode, @@session.character_set_client, @@session.collation_connection LIMIT 1")
	if err != nil {
		return err
	}
	defer func() {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		_, failed := c.Exec(cleanup, "SET SESSION sql_mode = "+value.String(settings[0][0].String())+
			", character_set_client = "+value.String(settings[0][1].String())+
			", collation_connection = "+value.String(settings[0][2].String()))
		if failed != nil {
			_ = c.Kill() // it must not serve the session with other settings
			err = cmp.Or(err, failed)
		}
	}()
	// The copy must accept all that the table has, such as zero dates and an ID of 0.
	statements := []string{
		"SET SESSION sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', character_set_client = utf8mb4, " +
			"collation_connection = utf8mb4_general_ci",
		trial.CreateSQL(def),
	}
	if withRows {
		statements = append(statements, trial.FillSQL(def))
	}
	return c.ExecAll(ctx, statements...)
}
