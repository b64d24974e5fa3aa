package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/support"
)

const (
	defaultBundleTime = time.Minute
	maxPrintedMissing = 20
)

func (a *app) supportBundleCommand() *cobra.Command {
	var file string
	var logDirs []string
	var maxMiB uint32
	cmd := &cobra.Command{
		Use: "support-bundle", Short: "Collect the cluster's state and recent logs in one archive",
		Args: noArgs,
		Long: "Collect the cluster's state and recent logs in one archive, without secrets or\nrow values. It needs " +
			"the role admin.\n\nWhatever does not answer within --timeout, one minute by default, is listed as\n" +
			"missing. The command fails only if the control node does not finish, and then\nkeeps what it has.",
		Example: "  pelorus cluster support-bundle\n  pelorus cluster support-bundle --file outage.tar.gz --logs " +
			"./pelorus-data/logs",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if maxMiB == 0 {
				return usagef("--max-mib must be positive")
			}
			limits := support.Limits{Time: cmp.Or(a.Timeout, defaultBundleTime), Bytes: int64(maxMiB) << 20}
			file = cmp.Or(file, "pelorus-support-"+time.Now().UTC().Format("20060102-150405")+".tar.gz")
			out, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
			if err != nil {
				return fmt.Errorf("create the bundle: %w; choose another --file", err)
			}
			archive := support.NewArchive(out, limits.Bytes)
			incomplete := support.Download(cmd.Context(), controlHTTP{a}, a.controlURL(), limits, archive.Add)
			if incomplete != nil {
				archive.Add(support.NewEntry("cluster", "", incomplete))
				incomplete = fmt.Errorf("collect the bundle: %w\nit needs a running control node (--control) and an "+
					"admin's token; without them, --logs collects the log files on this machine", incomplete)
			}
			for _, dir := range logDirs {
				addLogFiles(archive, dir)
			}
			manifest, err := archive.Close()
			if err := cmp.Or(err, out.Close()); err != nil {
				return errors.Join(fmt.Errorf("write the bundle: %w", err), os.Remove(file))
			}
			if manifest.Files == 0 && incomplete != nil {
				return errors.Join(incomplete, os.Remove(file))
			}
			return errors.Join(incomplete, a.printManifest(file, manifest))
		},
	}
	cmd.Flags().StringVar(&file, "file", "", "archive to create (default: pelorus-support-TIME.tar.gz)")
	cmd.Flags().StringArrayVar(&logDirs, "logs", nil,
		"also add the *.log files of Pelorus processes in this directory (repeatable)")
	cmd.Flags().Uint32Var(&maxMiB, "max-mib", 256, "limit for the files in MiB, before compression")
	a.jsonFlag(cmd)
	return cmd
}

func addLogFiles(archive *support.Archive, dir string) {
	files, err := os.ReadDir(dir)
	if err != nil {
		archive.Add(support.NewEntry("logs", "", err))
	}
	for _, f := range files {
		if !f.Type().IsRegular() || filepath.Ext(f.Name()) != ".log" {
			continue
		}
		redact := support.RedactLog
		if f.Name() == "error.log" { // the directory is that of a managed server
			redact = support.RedactServerLog
		}
		text, err := support.ReadTail(filepath.Join(dir, f.Name()), support.MaxLogBytes)
		archive.Add(support.NewEntry("logs/"+f.Name(), redact(text), err))
	}
}

func (a *app) printManifest(file string, manifest support.Manifest) error {
	if a.JSON {
		return a.printJSON(struct {
			File string `json:"file"`
			support.Manifest
		}{file, manifest})
	}
	fmt.Fprintf(a.Out, "wrote %s with %s\n", file, prose.Count(manifest.Files, "file"))
	for i, m := range manifest.Missing {
		if i == maxPrintedMissing {
			fmt.Fprintf(a.Out, "manifest.json lists %d more\n", len(manifest.Missing)-i)
			break
		}
		if !strconv.CanBackquote(m.Reason) { // another host must not write to the terminal
			m.Reason = strconv.Quote(m.Reason)
		}
		fmt.Fprintf(a.Out, "missing %s: %s\n", m.Name, m.Reason)
	}
	return nil
}
