package main

import (
	"go/ast"
	"go/build"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

var (
	enumMarker = regexp.MustCompile(`(?m)^\+(k8s:)?enum$`)
	// enums has the values of each marked type, by its package's path and its name.
	enums    = map[string][]string{}
	packages = sourceImporter{}
)

// enumValues returns the constants of a field's type, or of its items' type, if that is an enum.
func enumValues(goType reflect.Type) []string {
	switch goType.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return enumValues(goType.Elem())
	}
	path := goType.PkgPath()
	if goType.Kind() != reflect.String || path == "" {
		return nil
	}
	must(packages.Import(path))
	values := enums[path+"."+goType.Name()]
	return slices.Compact(slices.Sorted(slices.Values(values)))
}

// sourceImporter fills enums from the source, because reflection sees neither comments nor constants.
type sourceImporter map[string]*types.Package

// Import takes a package without API types for empty, and ignores the errors that follow from that.
func (imported sourceImporter) Import(path string) (*types.Package, error) {
	if imported[path] != nil {
		return imported[path], nil
	}
	positions := token.NewFileSet()
	var files []*ast.File
	if strings.HasPrefix(path, "k8s.io/api/") || strings.Contains(path, "/pkg/apis/") {
		files = parsePackage(path, positions)
	}
	config := types.Config{Importer: imported, Error: func(error) {}}
	imported[path], _ = config.Check(path, positions, files, nil)
	scope := imported[path].Scope()
	for _, name := range scope.Names() {
		if value, ok := scope.Lookup(name).(*types.Const); ok {
			if enum := value.Type().String(); enums[enum] != nil {
				enums[enum] = append(enums[enum], constant.StringVal(value.Val()))
			}
		}
	}
	return imported[path], nil
}

// parsePackage returns the handwritten files, and adds their marked types to enums.
func parsePackage(path string, positions *token.FileSet) (files []*ast.File) {
	source := must(build.Import(path, must(filepath.Abs(".")), 0))
	for _, name := range source.GoFiles {
		if strings.Contains(name, "generated") {
			continue
		}
		file := must(parser.ParseFile(positions, filepath.Join(source.Dir, name), nil, parser.ParseComments))
		files = append(files, file)
		for _, declaration := range file.Decls {
			group, ok := declaration.(*ast.GenDecl)
			if ok && group.Tok == token.TYPE && enumMarker.MatchString(group.Doc.Text()) {
				enums[path+"."+group.Specs[0].(*ast.TypeSpec).Name.Name] = []string{}
			}
		}
	}
	return files
}
