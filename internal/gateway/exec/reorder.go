package exec

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// smallInputRows is the default of Limits.SmallInputRows. Loading so many rows costs more than
	// the counts that could avoid it.
	smallInputRows = 1000
	// maxCapDivisor limits the division of the cap among the shards, because one may have all rows.
	maxCapDivisor = 8
	// countGrowth is the factor between the limits of two rounds of counts.
	countGrowth = 10
	// scansPerLoad is about how many rows a shard scans in the time that gathering one row takes.
	scansPerLoad = 32
	// maxSpareFilters limits the spare filters that are applied to one table.
	maxSpareFilters = 3
)

// errCapped ends the fetch of an input of which a shard may have more rows than it was asked for.
var errCapped = errors.New("the input has reached its cap")

// reordering loads the tables of a Gather in the planned order until one turns out large. It then
// loads smaller ones first, whose keys restrict that one. See docs/design/join-order.md.
type reordering struct {
	*Gathering
	// ceiling, unless it is 0, makes this an attempt of a Page. It ends with errNextAttempt if no
	// table that could be next has fewer rows.
	ceiling int64

	order    []int // the positions of the tables that have been loaded
	departed bool  // a table has reached its cap, so the spare filters apply
	gaveUp   bool  // all tables that were counted are too large to supply keys
}

// choice is a table to load, with its key filters.
type choice struct {
	table   int
	filters []*keyList
}

// loadInBestOrder returns a function for buildTables, which loads one table in each call. first is
// the table to begin with. See reordering for ceiling.
func loadInBestOrder(first int, ceiling int64) func(*Gathering, context.Context, int) error {
	var r reordering
	return func(g *Gathering, ctx context.Context, step int) error {
		if step == 0 { // InSnapshot may start over
			r = reordering{Gathering: g, ceiling: ceiling, departed: first > 0}
			if r.departed {
				return r.load(ctx, choice{table: first}, 0)
			}
		}
		return r.loadNext(ctx)
	}
}

func (r *reordering) isPending(table int) bool { return !slices.Contains(r.order, table) }

func (r *reordering) load(ctx context.Context, c choice, rowCap int64) error {
	err := r.loadFiltered(ctx, c.table, c.filters, rowCap)
	if err == nil {
		r.order = append(r.order, c.table)
	}
	return err
}

// loadNext loads the first pending table, or a smaller one in its place.
func (r *reordering) loadNext(ctx context.Context) error {
	next := 0
	for !r.isPending(next) {
		next++
	}
	table := r.op.Tables[next]
	planned, err := r.withFilters(ctx, next, cmp.Or(r.ceiling, r.executor.smallInputRows()))
	if err != nil {
		return err
	}
	rowCap := r.ceiling
	if table.Capped && !r.gaveUp {
		// The shards share this cap, whereas each of them would send rows up to the ceiling.
		shared, err := r.executor.capOf(table.Input)
		if err != nil {
			return err
		}
		rowCap = min(shared, cmp.Or(r.ceiling, shared))
	}
	if err := r.load(ctx, planned, rowCap); !errors.Is(err, errCapped) {
		return err
	}
	if !table.Capped { // it has reached the ceiling, and no other order can help
		return errNextAttempt
	}
	best, err := r.chooseInsteadOf(ctx, next, rowCap)
	mayFitCeiling := rowCap < r.ceiling
	if errors.Is(err, errNextAttempt) && mayFitCeiling {
		if err := r.load(ctx, planned, r.ceiling); !errors.Is(err, errCapped) {
			return err
		}
	}
	if err != nil {
		return err
	}
	return r.load(ctx, best, 0)
}

func (e *Executor) smallInputRows() int64 {
	return int64(cmp.Or(e.memory.limits.SmallInputRows, smallInputRows))
}

// capOf returns the number of rows from one shard at which an input counts as large.
func (e *Executor) capOf(route *plan.Route) (int64, error) {
	if route.Dest.Kind != plan.DestAll {
		return e.smallInputRows(), nil
	}
	shards, err := e.session.Shards(route.Database)
	divisor := min(max(len(shards), 1), maxCapDivisor)
	return max(e.smallInputRows()/int64(divisor), 1), err
}

// chooseInsteadOf returns the smallest among a table that has at least knownRows rows and those
// that can restrict it. The limit of the counts grows, so that they cost a constant factor of that.
func (r *reordering) chooseInsteadOf(ctx context.Context, large int, knownRows int64) (choice, error) {
	r.departed = true
	candidates := r.restrictors(large)
	// A table that has reached the ceiling can get below it only through a new filter.
	needsNoTable := func(f plan.KeyFilter) bool { return len(f.After) == 0 }
	mayGetFilter := len(r.order) > 0 || slices.ContainsFunc(r.op.Tables[large].SpareFilters, needsNoTable)
	if r.ceiling == 0 || mayGetFilter {
		candidates = append(candidates, large)
	}
	limit := cmp.Or(r.ceiling, r.executor.smallInputRows()*countGrowth)
	for {
		var best *choice
		fewest := limit
		for _, table := range candidates {
			if table == large && fewest < knownRows {
				break
			}
			c, rows, err := r.count(ctx, table, fewest, limit)
			if err != nil {
				return choice{}, err
			}
			if rows < fewest {
				best, fewest = &c, rows
			}
		}
		switch {
		case best != nil:
			return *best, nil
		case r.ceiling > 0:
			return choice{}, errNextAttempt
		case limit >= maxFilterKeys:
			r.gaveUp = true
			return r.withFilters(ctx, large, r.executor.smallInputRows())
		}
		limit *= countGrowth
	}
}

// restrictors returns the pending tables from which a chain of key filters leads to a table.
func (r *reordering) restrictors(table int) []int {
	reached := []int{table}
	for i := 0; i < len(reached); i++ {
		op := r.op.Tables[reached[i]]
		for _, filter := range slices.Concat(op.KeyFilters, op.SpareFilters) {
			for _, source := range filter.After {
				if !slices.Contains(reached, source) {
					reached = append(reached, source)
				}
			}
		}
	}
	return slices.DeleteFunc(reached[1:], func(source int) bool { return !r.isPending(source) })
}

// count returns how many rows a table would get now. The number is at least limit if it has so
// many, or if counting could cost more than gathering budget rows.
func (r *reordering) count(ctx context.Context, table int, limit, budget int64) (_ choice, rows int64, _ error) {
	if limit == 0 { // no table has fewer rows
		return choice{}, limit, nil
	}
	c, err := r.withFilters(ctx, table, budget)
	if err != nil {
		return c, 0, err
	}
	sample := r.op.Tables[table].Count
	usesIndex := slices.ContainsFunc(c.filters, func(k *keyList) bool { return k.Indexed })
	if !usesIndex && !isAffordable(sample, budget) {
		return c, limit, nil
	}
	rows, err = r.executor.countSample(ctx, sample, c.filters, limit)
	return c, rows, err
}

// countSample adds up the counts that a sample returns. The result is limit if it cannot run.
func (e *Executor) countSample(
	ctx context.Context, sample *plan.Sample, filters []*keyList, limit int64,
) (int64, error) {
	counts, ok, err := e.readSample(ctx, sample, filters, limit)
	if !ok {
		return limit, err
	}
	return addCounts(counts)
}

// isAffordable reports whether a sample probably costs no more than gathering budget rows. LIMIT
// does not end the scan of a large table in which few rows match.
func isAffordable(sample *plan.Sample, budget int64) bool {
	return sample.ScannedRows <= max(budget, smallInputRows)*scansPerLoad
}

// addCounts returns the sum of the first column.
func addCounts(rows [][][]byte) (total int64, _ error) {
	for _, row := range rows {
		digits, err := exact.Scalar(row[0])
		if err != nil {
			return 0, err
		}
		count, err := strconv.ParseInt(string(digits), 10, 64)
		if err != nil {
			return 0, err
		}
		total += count
	}
	return total, nil
}

// readSample runs a sample with a limit for each shard. ok is false after an error, or if the
// statement must do without the result.
func (e *Executor) readSample(
	ctx context.Context, sample *plan.Sample, filters []*keyList, limit int64,
) (rows [][][]byte, ok bool, _ error) {
	// The table's own query evaluates the same conditions.
	dropWarnings := e.session.MarkWarnings()
	defer dropWarnings()
	keptBytes := e.memory.Bytes
	defer func() { e.memory.Bytes = keptBytes }()
	sources, err := e.cappedSources(ctx, sample.Route, filters, limit)
	if errcode.Has(err, errcode.ScatterForbidden) { // the planned order may need no scatter
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	_, rows, err = e.fetchAll(ctx, sample.Route, sources, e.joinMemory())
	if isOutOfMemory(err) {
		return nil, false, nil
	}
	return rows, err == nil, err
}

// cappedSources is sources with a LIMIT in each query, unless rowCap is 0. The shards must stop by
// themselves, because a query in a transaction cannot be abandoned.
func (e *Executor) cappedSources(
	ctx context.Context, route *plan.Route, filters []*keyList, rowCap int64,
) ([]source, error) {
	outer := e.rowLimit
	defer func() { e.rowLimit = outer }()
	e.rowLimit = cmp.Or(rowCap, outer)
	return e.sources(ctx, route, filters)
}

// withFilters reads the keys of those filters of a table whose sources have been loaded. Fewer than
// budget keys are read from the shards for a filter.
func (r *reordering) withFilters(ctx context.Context, table int, budget int64) (choice, error) {
	op := r.op.Tables[table]
	usable := op.KeyFilters
	if r.departed {
		isEarly := func(f plan.KeyFilter) bool { return slices.ContainsFunc(f.After, r.isPending) }
		sourceRows := func(f plan.KeyFilter) (rows int64) {
			for _, source := range f.After {
				rows += r.tables[source].rows
			}
			return rows
		}
		spare := slices.DeleteFunc(slices.Clone(op.SpareFilters), isEarly)
		slices.SortStableFunc(spare, func(a, b plan.KeyFilter) int { return cmp.Compare(sourceRows(a), sourceRows(b)) })
		usable = slices.DeleteFunc(slices.Clone(op.KeyFilters), isEarly)
		usable = append(usable, spare[:min(len(spare), maxSpareFilters)]...)
		for i := range usable {
			r.omitUnmatched(&usable[i])
		}
	}
	filters, err := r.readKeyFilters(ctx, usable, budget)
	return choice{table, filters}, err
}

// omitUnmatched changes a copy of a filter so that it takes no keys from rows that the tables
// loaded after its source have ruled out.
func (r *reordering) omitUnmatched(filter *plan.KeyFilter) {
	if filter.Copied == "" {
		return
	}
	source := r.op.Tables[filter.After[0]]
	filters := slices.Concat(source.KeyFilters, source.SpareFilters)
	var conditions []*plan.Text
	for _, later := range r.order[slices.Index(r.order, filter.After[0])+1:] {
		// Only one filter for each table is used, because MySQL cannot open it twice.
		at := slices.IndexFunc(filters, func(f plan.KeyFilter) bool { return f.Matches != nil && f.After[0] == later })
		if at >= 0 {
			conditions = append(conditions, filters[at].Matches)
		}
	}
	if len(conditions) > 0 {
		filter.Values = filter.Values.WithFilter(plan.JoinTexts(conditions, " AND "))
		filter.Copied = ""
	}
}

// errRightFirst ends a Join whose right input has fewer rows than its left one.
var errRightFirst = errors.New("the join should begin with its right input")

// readLeft reads the left input of a join, or returns errRightFirst.
func (e *Executor) readLeft(ctx context.Context, op *plan.Join, memory *Memory) (*memoryStream, error) {
	route, isRoute := op.Left.(*plan.Route)
	if !isRoute || op.Fallback != nil && !op.Fallback.Tables[0].Capped {
		return e.readAll(ctx, op.Left, memory)
	}
	rowCap, err := e.capOf(route)
	if err != nil {
		return nil, err
	}
	sources, err := e.cappedSources(ctx, route, nil, rowCap)
	if err != nil {
		return nil, err
	}
	dropWarnings := e.session.MarkWarnings()
	summary, rows, err := e.fetchAll(ctx, route, sources, memory)
	if err != nil || summary.longest < rowCap {
		return &memoryStream{cols: summary.cols, rows: rows, ok: summary.ok}, err
	}
	if op.Fallback == nil { // the join was planned for few rows
		return nil, errNeedsServer
	}
	dropWarnings()
	memory.Rows, memory.Bytes = 0, 0

	// No table has been loaded, so the counts need no finisher.
	r := reordering{Gathering: &Gathering{executor: e, session: e.session, op: op.Fallback}}
	best, err := r.chooseInsteadOf(ctx, 0, summary.rows)
	if err != nil {
		return nil, err
	}
	if best.table != 0 {
		return nil, errRightFirst
	}
	return e.readAll(ctx, route, memory)
}
