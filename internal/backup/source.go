package backup

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// Activity is the time in which a cluster wrote to a repository.
type Activity struct {
	Cluster string
	Range   Range
}

// Clusters lists the clusters that have archived logs in a repository, oldest first.
// It omits those in except.
func Clusters(ctx context.Context, repo *storage.Repository, except ...string) (out []Activity, _ error) {
	if err := repo.Check(ctx); err != nil {
		return nil, err
	}
	ids, err := repo.List(ctx, "", false)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		if id == storage.MarkerKey || slices.Contains(except, id) {
			continue
		}
		a := Archive{Repo: repo, Cluster: id}
		snapshots, err := a.Snapshots(ctx)
		if err != nil {
			return nil, err
		}
		if len(snapshots) == 0 {
			continue
		}
		end, err := a.lastWrite(ctx)
		if err != nil {
			return nil, err
		}
		if end > 0 {
			out = append(out, Activity{id, Range{snapshots[0].Time, end}})
		}
	}
	slices.SortFunc(out, func(a, b Activity) int { return cmp.Compare(a.Range.From, b.Range.From) })
	return out, nil
}

// lastWrite returns the time of the newest segment, or 0.
func (a Archive) lastWrite(ctx context.Context) (end int64, _ error) {
	keyspaces, err := a.Keyspaces(ctx)
	if err != nil {
		return 0, err
	}
	for _, keyspace := range keyspaces {
		shards, err := a.Shards(ctx, keyspace)
		if err != nil {
			return 0, err
		}
		for _, s := range shards {
			head, _, err := a.Log(s).Head(ctx)
			if err != nil {
				return 0, err
			}
			end = max(end, head.Time)
		}
	}
	return end, nil
}

// ChooseCluster returns the cluster that was running at time t in Unix microseconds. For
// math.MaxInt64 it returns the one that ran last. It refuses to choose between clusters that ran
// at the same time.
func ChooseCluster(clusters []Activity, t int64) (string, error) {
	if len(clusters) == 0 {
		return "", errcode.New(errcode.NotRestorable, "the cluster", "the storage has no archived binlogs")
	}
	chosen := clusters[0]
	for _, c := range clusters {
		if c.Range.From <= t {
			chosen = c
		}
	}
	var all []string
	ambiguous := false
	for _, c := range clusters {
		all = append(all, fmt.Sprintf("%s (%s)", c.Cluster, c.Range))
		// No range contains the target "latest", so any overlap with the chosen cluster counts.
		overlapsLatest := t == math.MaxInt64 && c.Range.To > chosen.Range.From
		if c != chosen && (c.Range.contains(t) || overlapsLatest) {
			ambiguous = true
		}
	}
	if ambiguous {
		return "", errcode.New(errcode.NotRestorable, "the cluster",
			"several clusters used the storage at the same time; select one of "+strings.Join(all, ", ")+
				" with --cluster")
	}
	return chosen.Cluster, nil
}

// OpenArchive returns a cluster's archive. If cluster is empty, it chooses the one that was running
// at a time, or that ran last if at is nil.
func OpenArchive(
	ctx context.Context, repo *storage.Repository, cluster string, at *timestamppb.Timestamp,
) (Archive, error) {
	clusters, err := Clusters(ctx, repo)
	if err != nil {
		return Archive{}, err
	}
	t := int64(math.MaxInt64)
	if at != nil {
		t = at.AsTime().UnixMicro()
	}
	if cluster == "" {
		cluster, err = ChooseCluster(clusters, t)
	} else if !slices.ContainsFunc(clusters, func(c Activity) bool { return c.Cluster == cluster }) {
		err = errcode.New(errcode.NotRestorable, "cluster "+cluster, "the storage has no binlogs of it")
	}
	return Archive{Repo: repo, Cluster: cluster}, err
}
