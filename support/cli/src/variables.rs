//! Finds misspelt environment variables.

use clap::Command;

/// Returns a warning for each variable of this process that begins with `prefix`, is not empty, and
/// is none of the `known` ones.
pub fn unknown_variables(prefix: &str, known: &[impl AsRef<str>]) -> Vec<String> {
    let known = || known.iter().map(AsRef::as_ref);
    let letters = |name: &str| name.replace('_', "").to_uppercase();
    std::env::vars_os()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, _)| name.to_string_lossy().into_owned())
        .filter(|name| name.starts_with(prefix) && known().all(|known| known != name))
        .map(|name| {
            let similar = known().find(|known| letters(known) == letters(&name));
            let hint = similar.map(|known| format!(" (did you mean {known}?)")).unwrap_or_default();
            format!("the unknown variable {name} is ignored{hint}")
        })
        .collect()
}

/// Returns a warning for each variable that begins with `prefix`, and that no option of `program`
/// or of its subcommands reads.
pub fn unknown_option_variables(prefix: &str, program: &Command) -> Vec<String> {
    fn known(command: &Command) -> Vec<&str> {
        let own = command.get_arguments().filter_map(|option| option.get_env()?.to_str());
        own.chain(command.get_subcommands().flat_map(known)).collect()
    }
    unknown_variables(prefix, &known(program))
}
