package reshard

// A keyspace with several shards has a spread first database. If its vschema does not say so, the
// first switch of any traffic to the targets adds that. All its tables stay unsharded.

// checkSpread returns the obstacles to spreading the first database, if it is not spread yet.
func (j *job) checkSpread(ctx context.Context, first *movement.Database) error {
	if first.Doc.Sharded {
		return nil
	}
	_, err := j.spreadVSchema(ctx, first)
	return err
}

// checkUnplaced returns an Obstacle unless all tables of the first database can be unsharded.
func checkUnplaced(first *movement.Database) error {
	object := "the vschema of " + first.Name
	if first.RequireEntries {
		return preflight.Obstacle(object, "it is not sharded",
			"set `sharded` and a vindex for each table with `pelorus vschema apply`, or run `pelorus upgrade finalize`")
	}
	// These entries have no effect now, and would place rows then.
	for _, name := range slices.Sorted(maps.Keys(first.Doc.Tables)) {
		t := first.Doc.Tables[name]
		if len(t.ColumnVindexes) > 0 || t.Pinned != "" || t.Type == vschema.TypeReference {
			return preflight.Obstacle(object, "it is not sharded, but has a placement for table "+name,
				"set `sharded` or remove the placement with `pelorus vschema apply`")
		}
	}
	return nil
}

// spreadVSchema returns the vschema of the first database with `sharded` set.
func (j *job) spreadVSchema(ctx context.Context, first *movement.Database) (string, error) {
	if err := checkUnplaced(first); err != nil {
		return "", err
	}
	doc := *first.Doc
	doc.Sharded = true
	doc.Tables = maps.Collect(maps.All(doc.Tables))
	if j.Compile == nil {
		return doc.Encode(), nil
	}
	before, err := j.Compile(ctx)
	if err != nil {
		return "", err
	}
	// In a spread database, a table that another vschema names needs an entry.
	for _, db := range before.Databases() {
		for _, t := range db.Tables() {
			named := []*vschema.Table{t.Source}
			if t.AutoIncrement != nil {
				named = append(named, t.AutoIncrement.Sequence)
			}
			for _, cv := range t.ColumnVindexes {
				named = append(named, cv.Lookup)
			}
			for _, other := range named {
				if other != nil && other.Database.Name == first.Name {
					doc.Tables[other.Name] = first.Doc.Tables[other.Name]
				}
			}
		}
	}
	text := doc.Encode()
	_, known := before.With(nil)
	_, problems := before.With(map[string]string{first.Name: text})
	var errs []error
	for _, problem := range problems {
		isNew := !slices.ContainsFunc(known, func(old error) bool { return old.Error() == problem.Error() })
		if isNew {
			errs = append(errs, preflight.Obstacle("the vschema of "+first.Name,
				"it would be invalid on several shards: "+problem.Error(), "correct it with `pelorus vschema apply`"))
		}
	}
	return text, errors.Join(errs...)
}

// spreadChange returns the topology change that spreads the first database, if that is needed.
func (j *job) spreadChange(ctx context.Context) (topo.Change, error) {
	first, err := j.ResolveForReshard(ctx, j.spec.GetKeyspace())
	if err != nil || first.Doc.Sharded {
		return topo.Change{}, err
	}
	text, err := j.spreadVSchema(ctx, first)
	if err != nil {
		return topo.Change{}, err
	}
	change, _, err := first.Change(topo.DatabaseEdit{VSchema: &text})
	return change, err
}
