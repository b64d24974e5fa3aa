package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/blog"
)

// The parts of the operations benchmark. Each has a cluster of its own.
const (
	partCPU      = "cpu"
	partLatency  = "latency"
	partSemiSync = "semi-sync" // latency with replicas
)

func operationParts() []string { return []string{partCPU, partLatency, partSemiSync} }

// The states of the gateway's cache of key locations, as suffixes of an operation's name.
const (
	cacheWarm  = ""
	cacheCold  = "/cold"  // the gateway has seen none of the keys
	cacheSmall = "/small" // there are at least keysPerLocation keys for each entry
)

const (
	keysPerLocation = 100
	networkDelay    = time.Millisecond // for a round trip
	minBlogUsers    = 100
	// deferredWork is how long a cluster may work after its last answer, for example to delete
	// commit decisions.
	deferredWork = 300 * time.Millisecond
)

// operationsConfig holds the settings that only the operations benchmark has.
type operationsConfig struct {
	Parts  []string `json:"parts"`
	Names  []string `json:"operations"`
	Users  int      `json:"users"`
	Shards int      `json:"shards"`
	Rounds int      `json:"rounds"`
}

func (c *operationsConfig) addFlags(fs *flag.FlagSet) {
	list := func(to *[]string, name, what string, all []string) {
		*to = all
		usage := "comma-separated " + what + " (default " + strings.Join(all, ",") + ")"
		fs.Func(name, usage, func(given string) error {
			*to = strings.Split(given, ",")
			return nil
		})
	}
	list(&c.Parts, "operation-parts", "parts of the operations benchmark", operationParts())
	list(&c.Names, "operations", "operations to measure", operationNames())
	fs.IntVar(&c.Users, "operation-users", 5000,
		"number of users in the operations benchmark; the length of a round is proportional to it")
	fs.IntVar(&c.Shards, "operation-shards", 4, "number of shards in the operations benchmark")
	fs.IntVar(&c.Rounds, "operation-rounds", 3, "number of rounds of the operations benchmark")
}

// operation is a line of the report.
type operation struct {
	blog.Operation
	cache string
}

func (op operation) name() string { return op.Name + op.cache }

// operations lists those last that restart the gateway.
func operations() (list []operation) {
	for _, op := range blog.Operations() {
		list = append(list, operation{op, cacheWarm})
	}
	for _, cache := range []string{cacheCold, cacheSmall} {
		list = append(list, operation{blog.UserByEmail(), cache}, operation{blog.PostByID(), cache})
	}
	return list
}

func operationNames() (names []string) {
	for _, op := range operations() {
		names = append(names, op.name())
	}
	return names
}

// runOperationsBench measures and reports. After an error it reports the partial results.
func runOperationsBench(ctx context.Context, cfg *config, w io.Writer) (err error) {
	r := &operationsReport{
		Started: time.Now().UTC(), Machine: describeMachine(), Config: cfg.operations, Clients: cfg.scale.Clients,
	}
	for _, part := range cfg.operations.Parts {
		b := &operationsBench{
			cfg: cfg, part: part, report: r, out: w,
			data: blog.Data{Users: cfg.operations.Users}, random: rand.New(rand.NewPCG(1, 1)),
		}
		if err = b.run(ctx); err != nil {
			break
		}
	}
	r.print(w)
	path, saveErr := saveJSON(cfg.out, "operations-"+r.Started.Format("2006-01-02T150405")+"-"+cfg.Flavor+".json", r)
	if saveErr == nil {
		fmt.Fprintf(w, "\nFull results: %s\n", path)
	}
	return errors.Join(err, saveErr)
}

func (b *operationsBench) measureAll(ctx context.Context) error {
	for _, op := range operations() {
		if !slices.Contains(b.cfg.operations.Names, op.name()) {
			continue
		}
		fmt.Fprintln(b.out, "measuring", op.name())
		s := &operationSeries{Part: b.part, Name: op.name(), IsWarm: op.cache == cacheWarm}
		for round := range b.cfg.operations.Rounds {
			if err := b.runRound(ctx, op, s, round); err != nil {
				return fmt.Errorf("measure %s: %w", op.name(), err)
			}
		}
		b.report.Series = append(b.report.Series, s)
		if b.cfg.profile != "" && b.part == partCPU && op.cache != cacheCold {
			if err := b.profile(ctx, op); err != nil {
				return err
			}
		}
	}
	return nil
}

// keys returns the keys for a warm-up and for a measurement. No post occurs twice, so each can be
// deleted. For a cold gateway, no user does either.
func (b *operationsBench) keys(op operation) (warmUp, measured []blog.Keys) {
	users, posts := b.random.Perm(b.data.Users), b.random.Perm(b.data.Posts())
	runs := b.data.Users / 2
	switch {
	case b.part != partCPU:
		runs = max(10, b.data.Users/50)
	case op.Rows == 1: // these are cheap, and CPU time is counted in ticks
		runs = b.data.Users
	}
	keys := make([]blog.Keys, runs)
	for i := range keys {
		keys[i] = b.data.RandomKeys(b.random)
		keys[i].Post = posts[i] + 1
		if op.cache == cacheCold {
			keys[i].User = users[i] + 1
		}
	}
	return keys[:runs/10], keys[runs/10:]
}

// runRound gives both sides the same keys. They take turns to be the first.
func (b *operationsBench) runRound(ctx context.Context, op operation, s *operationSeries, round int) error {
	if op.cache == cacheCold || op.cache == cacheSmall && round == 0 {
		if err := b.restartGateway(ctx, op.cache); err != nil {
			return err
		}
	}
	warmUp, keys := b.keys(op)
	sides, samples := b.sides(), []*[]operationSample{&s.Direct, &s.Sharded}
	for turn := range sides {
		i := (turn + round) % len(sides)
		if _, err := runOperation(ctx, op.Operation, sides[i].conns, warmUp); err != nil {
			return err
		}
		sample, err := b.sampleOperation(ctx, op, sides[i], keys)
		if err != nil {
			return err
		}
		*samples[i] = append(*samples[i], sample)
		if err := b.restorePosts(ctx, op, sides[i], slices.Concat(warmUp, keys)); err != nil {
			return err
		}
	}
	return nil
}

func (b *operationsBench) sampleOperation(
	ctx context.Context, op operation, s *side, keys []blog.Keys,
) (sample operationSample, err error) {
	if b.part != partCPU {
		sample.Latency, err = runOperation(ctx, op.Operation, s.conns[:1], keys)
		if err == nil && sample.Latency < networkDelay {
			err = fmt.Errorf("%s answered in %v, so it has bypassed the proxies", s.name, sample.Latency)
		}
		return sample, err
	}
	sample, err = b.measureCPU(s, func() error {
		if _, err := runOperation(ctx, op.Operation, s.conns, keys); err != nil || op.Rows > 0 {
			return err
		}
		return retry.Sleep(ctx, deferredWork)
	})
	sample.Runs = len(keys)
	return sample.less(s.idle), err
}

// measureCPU returns the CPU time that a side's processes use during f.
func (b *operationsBench) measureCPU(s *side, f func() error) (operationSample, error) {
	began := time.Now()
	before, err := b.usage(s.target)
	if err != nil {
		return operationSample{}, err
	}
	if err := f(); err != nil {
		return operationSample{}, err
	}
	after, err := b.usage(s.target)
	return operationSample{
		Elapsed: time.Since(began), Others: othersPercent(before, after, 0), GatewayCPU: after.proxy - before.proxy,
		ServerCPU: after.servers - before.servers, ManagerCPU: after.managers - before.managers,
	}, err
}

// runOperation runs op once with each of the keys, and returns the median duration.
func runOperation(
	ctx context.Context, op blog.Operation, conns []*client.Conn, keys []blog.Keys,
) (time.Duration, error) {
	durations := make([]float64, len(keys))
	var taken atomic.Int64
	err := fanout.All(len(conns), conns, func(_ int, c *client.Conn) error {
		for i := taken.Add(1) - 1; i < int64(len(keys)); i = taken.Add(1) - 1 {
			began := time.Now()
			if err := op.Run(ctx, c, keys[i]); err != nil {
				return errors.Join(err, c.ExecAll(ctx, "ROLLBACK")) // other clients may need its locks
			}
			durations[i] = float64(time.Since(began))
		}
		return nil
	})
	return time.Duration(median(durations)), err
}

// restorePosts inserts the posts that op has deleted, and reads them so that the gateway is warm.
func (b *operationsBench) restorePosts(ctx context.Context, op operation, s *side, keys []blog.Keys) error {
	if !op.DeletesPost {
		return nil
	}
	posts := make([]int, len(keys))
	for i, k := range keys {
		posts[i] = k.Post
	}
	if err := s.conns[0].ExecAll(ctx, b.data.InsertPosts(posts...)...); err != nil {
		return err
	}
	_, err := runOperation(ctx, blog.PostByID(), s.conns, keys)
	return err
}

// profile has a run of its own, because the profiler uses CPU time.
func (b *operationsBench) profile(ctx context.Context, op operation) error {
	path := b.cfg.profile + "." + strings.ReplaceAll(op.name(), "/", "-")
	done := make(chan error, 1)
	go func() { done <- b.saveProfile(ctx, b.gatewayProcess().HTTPPort, b.cfg.Seconds, path) }()
	for len(done) == 0 {
		_, keys := b.keys(op)
		if _, err := runOperation(ctx, op.Operation, b.sharded.conns, keys); err != nil {
			return errors.Join(err, <-done)
		}
		if err := b.restorePosts(ctx, op, b.sharded, keys); err != nil {
			return errors.Join(err, <-done)
		}
	}
	return <-done
}
