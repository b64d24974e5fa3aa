package reconcile

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// isNewer reports whether a is known to be of a later series than b.
func isNewer(a, b *specv1.Server) bool { return flavor.IsLaterSeries(a.GetSeries(), b.GetSeries()) }

// wantedSettings returns the spec's settings for a role on a provider. current supplies what the
// spec omits: it belongs to the instance itself or, for a new one, to a similar one.
func (p *pass) wantedSettings(role specv1.Role, offer *specv1.Report, current *specv1.Settings) *specv1.Settings {
	want := &specv1.Settings{
		Release: new(p.spec.Release), Revision: new(cmp.Or(offer.GetRevision(), current.GetRevision())),
		BackupUrl: new(current.GetBackupUrl()),
	}
	// A lost line must not turn the archive off.
	usesBackups := role == specv1.Role_ROLE_TABLET || role == specv1.Role_ROLE_CONTROL
	if usesBackups && p.spec.Backups.URL != "" {
		want.BackupUrl = new(p.spec.Backups.URL)
	}
	if role != specv1.Role_ROLE_TABLET {
		return want
	}

	want.ServerOptions = p.spec.ServerOptions
	name := current.GetServer().GetFlavor()
	if name == "" && p.spec.Flavor != spec.FlavorAuto {
		name = p.spec.Flavor
	}
	series := cmp.Or(p.spec.ServerVersion, current.GetServer().GetSeries())
	for _, s := range offer.GetServers() {
		if cmp.Or(name, s.GetFlavor()) == s.GetFlavor() && cmp.Or(series, s.GetSeries()) == s.GetSeries() {
			name = s.GetFlavor()
			series = s.GetSeries()
			break
		}
	}
	want.Server = &specv1.Server{Flavor: &name, Series: &series}
	return want
}

// similarSettings returns the settings of the first member with a role, or nil.
func (p *pass) similarSettings(role specv1.Role) *specv1.Settings {
	for _, m := range p.members {
		if m.GetInstance().GetRole() == role && m.GetPhase() != retired {
			return m.settings()
		}
	}
	return nil
}

// lacking returns what a provider must install before it can run the settings, or "".
func lacking(offer *specv1.Report, want *specv1.Settings) string {
	if release := want.GetRelease(); release != "" && !slices.Contains(offer.GetReleases(), release) {
		return fmt.Sprintf("%s does not have Pelorus %s", offer.GetProvider(), release)
	}
	server := want.GetServer()
	hasServer := slices.ContainsFunc(offer.GetServers(), func(s *specv1.Server) bool {
		return s.GetFlavor() == server.GetFlavor() && s.GetSeries() == server.GetSeries()
	})
	// An earlier revision, such as a container image, brings its own server.
	isCurrentRevision := want.GetRevision() == offer.GetRevision()
	if server != nil && isCurrentRevision && !hasServer {
		return fmt.Sprintf("%s does not have %s %s", offer.GetProvider(), cmp.Or(server.GetFlavor(), "a server"),
			cmp.Or(server.GetSeries(), "installed"))
	}
	return ""
}

// restartObstacle returns why a member's provider cannot give it the settings now, or "".
func restartObstacle(m *member, want *specv1.Settings) string {
	if m.report == nil {
		return fmt.Sprintf("%s does not report %s", m.GetProvider(), m.name())
	}
	return lacking(m.offer, want)
}

// cells returns the cells in which instances are placed.
func (p *pass) cells() []string {
	if len(p.spec.Cells) > 0 {
		return p.spec.Cells
	}
	var cells []string
	for _, r := range p.providers {
		if r.GetCell() != "" {
			cells = append(cells, r.GetCell())
		}
	}
	for _, m := range p.members {
		if m.isTablet() && m.GetPhase() != retired {
			cells = append(cells, m.cell())
		}
	}
	if len(cells) == 0 {
		return []string{spec.DefaultCell}
	}
	slices.Sort(cells)
	return slices.Compact(cells)
}

// emptiestFirst returns the cells in ascending order of their counts.
func (p *pass) emptiestFirst(counts map[string]int) []string {
	return slices.SortedStableFunc(slices.Values(p.cells()), func(a, b string) int { return counts[a] - counts[b] })
}

func (p *pass) isFull(r *specv1.Report) bool {
	return r.MaxTablets != nil && p.tabletsOn[r.GetProvider()] >= int(r.GetMaxTablets())
}

// site is a place for a new instance.
type site struct {
	provider *specv1.Report
	cell     string
	settings *specv1.Settings
}

// findSite selects the least loaded provider in the first of the cells that has one. A single host
// that has one of the siblings is not eligible. Without a site, it returns the reason.
func (p *pass) findSite(
	role specv1.Role, cells []string, siblings []*member, settings func(*specv1.Report) *specv1.Settings,
) (*site, string) {
	providers := slices.SortedStableFunc(slices.Values(p.providers), func(a, b *specv1.Report) int {
		return p.tabletsOn[a.GetProvider()] - p.tabletsOn[b.GetProvider()]
	})
	obstacle := ""
	for _, cell := range cells {
		for _, r := range providers {
			name := r.GetProvider()
			isOffered := slices.Contains(r.GetRoles(), role) && cmp.Or(r.GetCell(), cell) == cell
			if !isOffered || !isActive(p.Record.GetProviderModes()[name]) {
				continue
			}
			isFull := role == specv1.Role_ROLE_TABLET && p.isFull(r)
			sharesHost := r.GetSingleHost() &&
				slices.ContainsFunc(siblings, func(m *member) bool { return m.GetProvider() == name })
			if isFull || sharesHost {
				continue
			}
			want := settings(r)
			obstacle = lacking(r, want)
			if obstacle == "" {
				return &site{provider: r, cell: cell, settings: want}, ""
			}
		}
	}
	return nil, cmp.Or(obstacle, "no further host in "+cells[0]+" has room for it; see `pelorus host list`")
}
